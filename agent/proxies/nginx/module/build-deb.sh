#!/usr/bin/env bash
# Builds the Debian packages libnginx-mod-http-watchfire and libnginx-mod-stream-watchfire for the
# nginx version of the installed nginx-dev, or of the one that is unpacked in DEBIAN_ROOT.
set -euo pipefail
umask 022

if [ $# -ne 1 ] || [[ "$1" == -* ]]; then
  echo "usage: $0 OUTPUT_DIR" >&2
  exit 2
fi

module=$(dirname "$(realpath "$0")")
repository=$(realpath "$module/../../../..")
output=$(realpath -m "$1")
"$module/../../build-module" nginx --program "$(PATH=$PATH:/usr/sbin command -v nginx)" --shared --output "$output" \
  --source "${DEBIAN_ROOT:-}/usr/share/nginx/src" ${WATCHFIRE_LIBRARY_DIR:+--library "$WATCHFIRE_LIBRARY_DIR"} >/dev/null

abi=$(sed -n 's/^nginx:abi=//p' "${DEBIAN_ROOT:-}/usr/share/nginx/src/debian/libnginx-mod.abisubstvars")
release=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' "$repository/agent/Cargo.toml")
# A rebuild for a newer nginx has a higher version, so apt upgrades both together.
version=$release-1+nginx$(tr - . <<<"${abi#nginx-abi-}")
architecture=$(dpkg --print-architecture)

staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT

# Arguments: the protocol, the position in modules-enabled, and further dependencies.
build_package() {
  local package=libnginx-mod-$1-watchfire library=ngx_$1_watchfire_module.so conf=mod-$1-watchfire.conf
  local root=$staging/$package script libc

  mkdir -p "$root/DEBIAN" "$root/usr/lib/nginx/modules" "$root/usr/share/nginx/modules-available"
  strip --strip-unneeded -o "$root/usr/lib/nginx/modules/$library" "$output/$library"
  chmod 644 "$root/usr/lib/nginx/modules/$library"
  echo "load_module modules/$library;" >"$root/usr/share/nginx/modules-available/$conf"
  install -D -m 644 -t "$root/usr/share/doc/$package" "$repository"/LICENSE-{MIT,APACHE} \
    "$repository/agent/debian/copyright" "$repository/docs/proxies/nginx.md"

  # Debian's own module packages use these fragments to manage the link in modules-enabled.
  for script in postinst prerm postrm; do
    {
      printf '#!/bin/sh\nset -e\n'
      sed "s/#NAMES#/$conf:$2-$conf/" "${DEBIAN_ROOT:-}/usr/share/debhelper/autoscripts/$script-nginx"
    } >"$root/DEBIAN/$script"
    chmod 755 "$root/DEBIAN/$script"
  done
  sed "1d; s/@PROXY@/nginx/; s/@PACKAGE@/$package/" "$repository/agent/debian/module-lines" |
    tee -a "$root/DEBIAN/postinst" >>"$root/DEBIAN/postrm"

  libc=$(objdump -T "$output/$library" | grep -o 'GLIBC_[0-9.]*' | sort -V | tail -n 1)
  cat >"$root/DEBIAN/control" <<CONTROL
Package: $package
Version: $version
Architecture: $architecture
Maintainer: The Watchfire authors <watchfire@example.invalid>
Installed-Size: $(du -sk "$root/usr" | cut -f 1)
Depends: $abi, libwatchfire-table (>= $release), libc6 (>= ${libc#GLIBC_})$3
Recommends: watchfire
Section: httpd
Priority: optional
Description: Watchfire health verdicts for nginx $1 upstreams
 This module excludes the servers of an upstream whose origins Watchfire
 reports as Down. It works with all of nginx's balancing methods.
CONTROL
  dpkg-deb --root-owner-group --build "$root" "$output/${package}_${version}_$architecture.deb" >/dev/null
  echo "$output/${package}_${version}_$architecture.deb"
}

build_package http 50 ""
# Debian loads its stream module at position 50.
build_package stream 70 ", libnginx-mod-stream"
