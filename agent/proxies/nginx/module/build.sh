#!/usr/bin/env bash
# Builds ngx_http_watchfire_module.so and ngx_stream_watchfire_module.so.
set -euo pipefail

usage="usage: $0 OUTPUT_DIR [NGINX_SOURCE_DIR [CONFIGURE_ARGUMENT...]]

Without NGINX_SOURCE_DIR, the modules are built for Debian's nginx, from the package nginx-dev.
If that package is unpacked instead of installed, set DEBIAN_ROOT to its directory.
The configure arguments default to --with-compat. If libwatchfire_table.so is not installed, set
WATCHFIRE_LIBRARY_DIR to its directory. To link the library statically, set WATCHFIRE_STATIC_LIBRARY
to the absolute path of libwatchfire_table.a. ../../build-module also selects the configure
arguments, and tests the modules."

fail() {
  echo "$0: $1" >&2
  exit 1
}

case "${1:--}" in
  -h | --help) echo "$usage" && exit ;;
  -*) echo "$usage" >&2 && exit 2 ;;
esac

module=$(dirname "$(realpath "$0")")
output=$(realpath -m "$1")
if [ $# -eq 1 ]; then
  nginx=${DEBIAN_ROOT:-}/usr/share/nginx/src
  [ -f "$nginx/conf_flags" ] || fail "$nginx is missing; install nginx-dev, or specify NGINX_SOURCE_DIR"
  # shellcheck source=/dev/null
  . "$nginx/conf_flags"
  arguments=("${NGX_CONF_FLAGS[@]}")
else
  nginx=$(realpath -m "$2")
  arguments=("${@:3}")
  [ $# -gt 2 ] || arguments=(--with-compat)
fi
[ -f "$nginx/src/core/nginx.h" ] || fail "$nginx is not an nginx source directory: it lacks src/core/nginx.h"
read -r version < <(sed -n 's/^#define nginx_version *//p' "$nginx/src/core/nginx.h")
[ "$version" -ge 1018000 ] || fail "the modules need nginx 1.18 or later, and $nginx has an older version"

if [ -n "${WATCHFIRE_LIBRARY_DIR:-}" ]; then
  WATCHFIRE_LIBRARY_DIR=$(realpath -m "$WATCHFIRE_LIBRARY_DIR")
  [ -f "$WATCHFIRE_LIBRARY_DIR/libwatchfire_table.so" ] ||
    fail "$WATCHFIRE_LIBRARY_DIR lacks libwatchfire_table.so; run cargo build --release -p watchfire-table-c"
fi
[[ "$module${WATCHFIRE_LIBRARY_DIR:-}${WATCHFIRE_STATIC_LIBRARY:-}" != *[[:space:]]* ]] ||
  fail "nginx's build does not support whitespace in paths; move the repository or the library"

arguments=(
  "--with-cc-opt=-O2 -fstack-protector-strong ${CFLAGS:-}"
  "--with-ld-opt=-Wl,-z,relro -Wl,-z,now ${LDFLAGS:-}"
  "${arguments[@]}" --with-stream "--add-dynamic-module=$module"
)
unset CFLAGS

# configure writes to its working directory, so it runs in a copy of the source. The copy is reused
# until one of its inputs changes.
work=$output/watchfire-nginx-build
inputs=$(echo "$nginx ${CC:-} ${WATCHFIRE_LIBRARY_DIR:-} ${WATCHFIRE_STATIC_LIBRARY:-} ${arguments[*]}" |
  cat - "$nginx/src/core/nginx.h" "$module/config" | sha256sum)
if [ "$(cat "$work/inputs" 2>/dev/null)" != "$inputs" ]; then
  echo "Configuring nginx from $nginx" >&2
  rm -rf "$work"
  mkdir -p "$work"
  cp -R "$nginx/auto" "$nginx/src" "$work"
  configure=$nginx/configure
  [ -f "$configure" ] || configure=$nginx/auto/configure
  if ! (cd "$work" && sh "$configure" "${arguments[@]}" >configure.log 2>&1); then
    tail "$work/configure.log" >&2
    fail "failed to configure nginx; see $work/configure.log"
  fi
  echo "$inputs" >"$work/inputs"
fi

echo "Compiling the modules" >&2
cd "$work"
modules=(objs/ngx_{http,stream}_watchfire_module.so)
make --silent -f objs/Makefile CC="${CC:-cc} ${WARNINGS--Wall -Wextra -Werror}" "${modules[@]}"
# Unlike cp, install replaces the file, so a running nginx keeps its mapping intact.
install --compare -m 644 "${modules[@]}" "$output"
printf '%s\n' "$output"/ngx_{http,stream}_watchfire_module.so
