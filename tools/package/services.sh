#!/usr/bin/env bash
# The parts of tools/package/trial that test the port of `watchfire serve` and the removal of modules.
# That script defines the variables and the helper functions.
# shellcheck disable=SC2154

answers() { there curl --silent --fail --max-time 5 --output /dev/null "http://$1/v1/status"; }
is_closed() { has 'Failed to connect\|Connection refused' there curl --silent --show-error --max-time 5 "http://$1/"; }
has_no_failed_unit() { fails has watchfire there systemctl --failed; }

# Runs a command while health requests go to the port $1, and fails if one of them gets no response.
fails_no_request() {
  there rm -f /root/stop
  send_traffic "$1" 100 > "$work/statuses" &
  local client=$! status=0
  sleep 0.5
  "${@:2}" || status=1
  sleep 0.5
  there touch /root/stop
  wait "$client"
  sort "$work/statuses" | uniq -c
  [ "$status" = 0 ] && [ "$(sort -u "$work/statuses")" = 404 ]
}

restart_serve() { there sh -ec 'for _ in 1 2 3; do systemctl restart watchfire-serve; sleep 0.3; done'; }

# Sets the line $1 in the drop-in of the service, as `systemctl edit` does.
edit_serve() {
  there mkdir -p /etc/systemd/system/watchfire-serve.service.d
  printf '[Service]\n%s\n' "$1" | there tee /etc/systemd/system/watchfire-serve.service.d/override.conf > /dev/null
  there systemctl daemon-reload
}

move_serve() { edit_serve "$1" && there systemctl restart watchfire-serve && within 5 answers "$2"; }

# Installs the agent's package in the format $1 from the directory /root/$2.
install_agent() {
  case $1 in
    deb) there sh -c "dpkg --install /root/$2/watchfire_*.deb" ;;
    rpm) there sh -c "rpm --upgrade --oldpackage --nodeps /root/$2/watchfire-[0-9]*.rpm" ;;
  esac
}

# Tests the packages in the format $1. The directory $2 has those of the previous release.
hold_port_with() {
  local default=127.0.0.1:5778 other=127.0.0.1:5779
  there mkdir /root/old /root/new
  cp "$2"/watchfire[-_][0-9]*."$1" "/proc/$first/root/root/old"
  cp "$packages"/watchfire[-_][0-9]*."$1" "/proc/$first/root/root/new"
  holds "the old $1 package installs" install_agent "$1" old
  holds "its service starts" there systemctl enable --now watchfire-serve
  holds "the package is upgraded" install_agent "$1" new
  holds "the service answers" within 5 answers $default
  holds "restarts fail no request" fails_no_request 5778 restart_serve
  holds "nor does a rollback" fails_no_request 5778 install_agent "$1" old
  holds "nor does the next upgrade" fails_no_request 5778 install_agent "$1" new
  holds "nor does another option" fails_no_request 5778 move_serve 'Environment="OPTIONS=--at-least 0"' $default
  holds "a stop under traffic ends the responses" fails fails_no_request 5778 there systemctl stop watchfire-serve
  holds "and closes the port" is_closed $default
  there systemctl start watchfire-serve

  holds "--listen moves the service" move_serve "Environment=\"OPTIONS=--listen $other\"" $other
  holds "the default port is closed" is_closed $default
  holds "restarts fail no request there" fails_no_request 5779 restart_serve
  holds "--listen widens the address" move_serve 'Environment=OPTIONS=--listen=0.0.0.0:5779' 192.0.2.10:5779
  holds "without a failed start" fails has 'failed to listen' there journalctl --unit watchfire-serve
  echo "OPTIONS=--listen $other" | there tee /etc/default/serve > /dev/null
  holds "an environment file narrows it" move_serve EnvironmentFile=/etc/default/serve $other
  holds "the wider address is closed" is_closed 192.0.2.10:5779
  holds "a rollback succeeds" install_agent "$1" old
  holds "and keeps the address" within 5 answers $other
  holds "and the default port stays closed" is_closed $default
  there systemd-run --quiet --unit neighbour python3 -m http.server --bind 127.0.0.1 5778
  holds "another program takes the default port" within 10 avoids 5778
  holds "an upgrade succeeds" install_agent "$1" new
  holds "and keeps the address" within 5 answers $other
  holds "and holds it" fails_no_request 5779 restart_serve
  holds "no unit has failed" has_no_failed_unit
  there systemctl stop neighbour

  holds "the service returns to the default port" move_serve '' $default
  holds "the other port is closed" is_closed $other
  edit_serve "Environment=\"OPTIONS=--listen $other\""
  there systemctl stop watchfire-serve
  holds "the socket is enabled" there systemctl enable --now watchfire-serve.socket watchfire-serve
  holds "and replaces --listen" within 5 answers $default
  holds "whose port is closed" is_closed $other
  holds "the package is removed" there sh -c 'rpm --erase watchfire || dpkg --remove watchfire'
  holds "which closes the port" is_closed $default
}

hold_port() {
  hold_port_with deb "$1"
  boot 2
  hold_port_with rpm "$1"
}

fingerprint() { there sh -c "find /etc/$1 -type f -printf '%p %m %u %g\n' -exec sha256sum {} \; | sort"; }
run_apt() { there env DEBIAN_FRONTEND=noninteractive apt-get -y "$@" 2>&1 | tee "$work/apt"; }
printed() { grep -q -- "$1" "$work/apt"; }
reinstall() { run_apt install --reinstall "$(there sh -c "echo /root/packages/$1_*.deb")"; }

# Offers apt the installed package $1 with a higher version. The sed script $2 edits its control file.
offer_upgrade() {
  there sh -ec "
    mkdir -p /srv/apt /tmp/$1/DEBIAN
    cd /tmp/$1
    dpkg --listfiles $1 | grep -v '^/\.$\|^/lib$\|^/etc/$1' | tar -c --no-recursion --ignore-failed-read -T - 2> /dev/null | tar -x
    for file in /var/lib/dpkg/info/$1.*; do cp \$file DEBIAN/\${file##*.}; done
    rm -f DEBIAN/list DEBIAN/conffiles
    dpkg-query --status $1 | sed '/^Status:/d; /^Conffiles:/d; /^ \//d; /^Version:/s/\$/.1/; $2' > DEBIAN/control
    dpkg-deb --build -Znone . /srv/apt/$1.deb
    cd /srv/apt
    { cat /tmp/$1/DEBIAN/control; echo Filename: $1.deb; stat -c 'Size: %s' $1.deb
      sha256sum < $1.deb | sed 's/ .*//; s/^/SHA256: /'; } | grep . > Packages
    rm -r /tmp/$1
    echo 'deb [trusted=yes] file:/srv/apt ./' > /etc/apt/sources.list
    apt-get update"
}

# Adopts the proxy $1 with the printed steps, and overrides its dead origin.
adopt() {
  bring "$packages" packages
  holds "$1 runs alone" set_up_proxy "$1"
  if [ "$1" = nginx ]; then
    holds "with a stream block" write_layout stream
  fi
  holds "the trial begins" follow_quickstart "$1" trial
  holds "Watchfire steers $1" end_trial "$1"
  overridden=$(there watchfire table dump | grep -om 1 '[^ ]*\(dead\|shop/192.0.2.10:7001\)')
  holds "an operator overrides an origin" there watchfire origin down "$overridden"
}

remove_varnish_module() {
  local package=varnish-vmod-watchfire before
  adopt varnish
  before=$(fingerprint varnish)
  holds "the module is upgraded" reinstall $package
  holds "which changes nothing" test "$(fingerprint varnish)" = "$before"
  holds "apt has a Varnish with the same ABI" offer_upgrade varnish ''
  holds "an ordinary upgrade succeeds" run_apt upgrade
  holds "and includes Varnish" printed '^Setting up varnish '
  holds "which changes nothing" test "$(fingerprint varnish)" = "$before"

  holds "apt has a Varnish with another ABI" offer_upgrade varnish 's/varnishabi-strict-/&next/'
  holds "and installs it" run_apt install varnish
  holds "which removes the module" printed "Removing $package"
  holds "and names the override" printed "^$overridden  *down"
  holds "Varnish serves requests" within 20 avoids 6081
  holds "the module is installed again" there sh -c "dpkg --install --force-depends /root/packages/${package}_*.deb"
  holds "which restores the lines" test "$(fingerprint varnish)" = "$before"
  holds "Varnish reloads" there systemctl reload varnish
  holds "and Watchfire steers it" has_state steering

  there sed -i 's/add_backend(one)/add_backend(watchfire.wrap(one))/' /etc/varnish/default.vcl
  before=$(fingerprint varnish)
  holds "a removal names the operator's own line" has 'default.vcl:[0-9]*:.*wrap' there dpkg --remove $package
  holds "and changes nothing" test "$(fingerprint varnish)" = "$before"
}

remove_nginx_modules() {
  local http=libnginx-mod-http-watchfire stream=libnginx-mod-stream-watchfire before
  adopt nginx
  there chown www-data:adm /etc/nginx/conf.d/watchfire.conf
  before=$(fingerprint nginx)
  holds "a module is upgraded" reinstall $http
  holds "which changes nothing" test "$(fingerprint nginx)" = "$before"
  count_failures "the stream module is removed" run_apt remove $stream
  holds "  without a failed request" test "$failures" = 0
  holds "  and without a warning about lines" fails printed 'will fail to start'
  holds "nginx's files are valid" there nginx -t
  holds "the http block keeps its lines" there grep -qx 'watchfire;' /etc/nginx/conf.d/watchfire.conf
  holds "the module is installed again" reinstall $stream
  holds "which restores the lines" test "$(fingerprint nginx)" = "$before"

  holds "both modules are removed" run_apt remove $http $stream
  holds "which names the override" printed "^$overridden  *down"
  holds "nginx restarts" there systemctl restart nginx
  holds "and serves requests" avoids 6081
  holds "both are installed again" there sh -c 'dpkg --install /root/packages/libnginx*.deb'
  holds "which restores the lines" test "$(fingerprint nginx)" = "$before"
  holds "and Watchfire steers nginx" has_state steering

  echo 'server { listen 6083; location / { watchfire_status; } }' | there tee /etc/nginx/sites-enabled/z > /dev/null
  before=$(fingerprint nginx)
  holds "a removal names the operator's own line" has 'sites-enabled/z:1:' there dpkg --remove $http
  holds "and changes nothing" test "$(fingerprint nginx)" = "$before"
}

remove_modules() {
  local overridden failures
  remove_varnish_module
  boot 2
  remove_nginx_modules
}
