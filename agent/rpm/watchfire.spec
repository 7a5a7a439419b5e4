# tools/package/release defines watchfire_version, and lays out the files in watchfire_root.
%global __os_install_post %{nil}
%global _build_id_links none
%global debug_package %{nil}

Name: watchfire
Version: %{watchfire_version}
Release: 1
Summary: Origin health checks for a POP
License: MIT OR Apache-2.0
Requires: systemd, shadow-utils

%description
One agent runs on each server. Each origin is probed by one agent, and every
proxy reads the verdict from shared memory.

%package -n libwatchfire-table
Summary: Reader for Watchfire's table

%description -n libwatchfire-table
The proxy modules read verdicts with this library.

%package -n libwatchfire-table-devel
Summary: Development files for libwatchfire-table
Requires: libwatchfire-table = %{version}-%{release}

%description -n libwatchfire-table-devel
The header and the static library.

%install
cp -a %{watchfire_root}/. %{buildroot}

%post
# The agent is neither enabled nor started, because it has no configuration yet.
systemd-sysusers watchfire.conf || exit 1
systemd-tmpfiles --create watchfire.conf || :
if getent passwd nginx >/dev/null; then
    usermod --append --groups watchfire-readers nginx || :
fi
if [ -e /etc/watchfire/agent.toml ]; then
    chown root:watchfire /etc/watchfire/agent.toml
    chmod 0640 /etc/watchfire/agent.toml
fi

%posttrans
/usr/lib/watchfire/restart-services || :

%preun
# An upgrade also removes the old package, but leaves one installed.
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now watchfire.service watchfire-sync-haproxy.service \
        watchfire-trial-haproxy.service watchfire-serve.socket watchfire-serve.service || :
fi
# HAProxy can have loaded disabled checks from its server-state-file while the service was not running.
if [ "$1" -eq 0 ] && command -v haproxy >/dev/null; then
    # The file exists only if the service has run. Root must not write to the service's directory.
    state=/run/watchfire-sync-haproxy/servers
    if [ -f $state ] && copy=$(mktemp -d); then
        cp $state "$copy" &&
            watchfire sync haproxy /run/haproxy/admin.sock --state-file "$copy/servers" --restore || :
        rm -r "$copy"
    fi
    echo "warning: if HAProxy has a server-state-file, write it again now;" \
        "an old file disables HAProxy's checks at its next start" >&2
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi
# Keys and origins files belong to the operator, and stay.
if [ "$1" -eq 0 ]; then
    rm -rf /var/lib/watchfire /run/watchfire /run/watchfire-sync-haproxy /run/private/watchfire-sync-haproxy
    # An operator's unit that mounts /run/watchfire cannot start without it.
    if grep -qsE '^Bind[A-Za-z]*Paths=(.* )?/run/watchfire' /etc/systemd/system/*.d/*.conf; then
        mkdir -p /run/watchfire /etc/tmpfiles.d
        echo 'd /run/watchfire' > /etc/tmpfiles.d/watchfire-mount-point.conf
    fi
fi

%files
/usr/bin/watchfire
/usr/lib/systemd/system/*
/usr/lib/systemd/system-generators/*
/usr/lib/sysusers.d/*
/usr/lib/tmpfiles.d/*
/usr/lib/watchfire
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/watchfire
%doc /usr/share/man/man1/*

%files -n libwatchfire-table
/usr/lib64/libwatchfire_table.so*
%license /usr/share/licenses/libwatchfire-table

%files -n libwatchfire-table-devel
/usr/include/watchfire.h
/usr/lib64/libwatchfire_table.a
/usr/lib64/pkgconfig/*
%license /usr/share/licenses/libwatchfire-table-devel
