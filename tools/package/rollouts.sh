#!/usr/bin/env bash
# The parts of tools/package/trial that test the module packages and an upgrade. That
# script defines the variables and the helper functions.
# shellcheck disable=SC2154

modules() {
  holds "every package installs" install packages
  holds "the Envoy module finds its libraries" \
    fails has 'not found\|No such' there ldd /usr/lib/envoy/libwatchfire.so
  there tee /etc/varnish/default.vcl > /dev/null <<'VCL'
vcl 4.1;
import watchfire;
backend shop { .host = "192.0.2.10"; }
sub vcl_init { watchfire.attach(); }
VCL
  holds "Varnish loads the VMOD" there systemctl restart varnish
  holds "and serves requests" within 15 avoids 6081
}

# Writes configurations in which only Watchfire can avoid the dead and the overridden origin.
configure_proxies() {
  there tee /etc/nginx/conf.d/shop.conf > /dev/null <<'NGINX'
upstream shop {
    watchfire;
    server 192.0.2.10:80;
    server 192.0.2.10:81 max_fails=0;
    server 192.0.2.10:82;
}
server { listen 82; return 500; }
server { listen 8081; location / { proxy_pass http://shop; proxy_next_upstream off; } }
NGINX
  there tee --append /etc/haproxy/haproxy.cfg > /dev/null <<'HAPROXY'
listen shop
    bind :8080
    retries 0
    server good 192.0.2.10:80
    server dead 192.0.2.10:81
    server overridden 192.0.2.10:82
HAPROXY
  for port in 80 81 82; do
    printf '[[origin]]\nname = "192.0.2.10:%s"\naddress = "192.0.2.10:%s"\n' "$port" "$port"
    printf 'kind = "tcp"\ninterval = "1s"\n'
  done | write shop.toml
  # An operator may have added this mount for reports from HAProxy's chroot.
  there mkdir -p /etc/systemd/system/haproxy.service.d
  printf '[Service]\nBindReadOnlyPaths=/run/watchfire:/var/lib/haproxy/run/watchfire\n' |
    there tee /etc/systemd/system/haproxy.service.d/override.conf > /dev/null
  there systemctl daemon-reload
}

# Prints the status of each request to the port $1, until the file /root/stop exists. $2 is the number
# of requests per second.
send_traffic() {
  there timeout 1800 sh -c "until [ -e /root/stop ]; do
    curl --silent --rate $2/s --output /dev/null --write-out '%{http_code}\n' 'http://127.0.0.1:$1/?[1-$2]'
  done; true"
}

main_pids() { there systemctl show --value --property MainPID "${units[@]}" | grep .; }
configuration() { there sh -c 'cd /etc/watchfire && sha256sum agent.toml pop.key origins.d/*'; }

# Removes /run/watchfire as a reboot does, and starts HAProxy.
start_haproxy_after_reboot() {
  there sh -ec 'systemctl stop haproxy; rm -rf /run/watchfire; systemd-tmpfiles --create; systemctl start haproxy'
}

upgrade_from() {
  local units=(watchfire watchfire-sync-haproxy watchfire-serve) clients=() pids files port
  bring "$1" old
  bring "$packages" new
  holds "the old packages install" install old
  there watchfire init --join 192.0.2.1 > /dev/null || true
  echo '# An edit of the operator.' | there tee --append /etc/watchfire/agent.toml > /dev/null
  configure_proxies
  holds "the old services start" there systemctl enable --now "${units[@]}"
  holds "the proxies start" there systemctl restart haproxy nginx
  holds "an operator overrides an origin" there watchfire origin down 192.0.2.10:82
  for port in 8080 8081; do
    holds "port $port uses only the good origin" within 30 avoids "$port"
  done
  pids=$(main_pids) files=$(configuration)
  for port in 8080 8081; do
    send_traffic "$port" 200 > "$work/statuses-$port" &
    clients+=($!)
  done
  sleep 2
  holds "the new packages install" install new
  sleep 8
  holds "nginx reloads" there systemctl reload nginx
  sleep 2
  there touch /root/stop
  wait "${clients[@]}"
  for port in 8080 8081; do
    sort "$work/statuses-$port" | uniq -c
    holds "no request to port $port failed" test "$(sort -u "$work/statuses-$port")" = 200
  done
  holds "every service runs" fails has 'inactive\|failed\|activating' there systemctl is-active "${units[@]}"
  holds "every service has restarted" fails grep -Fxf <(echo "$pids") <(main_pids)
  holds "the agent has the new version" \
    has "\"version\": *\"$(dpkg-deb --field "$packages"/watchfire_*.deb Version | cut -d- -f1)" there watchfire status --json
  holds "the override stays" has '"origins_forced": *1' there watchfire status --json
  holds "the configuration stays" test "$(configuration)" = "$files"

  there systemctl disable --now "${units[@]}" 2> /dev/null
  holds "HAProxy starts while the agent is disabled" start_haproxy_after_reboot
  there rm /etc/nginx/conf.d/shop.conf
  holds "the packages are purged" \
    there sh -c "dpkg --purge \$(ls /root/new | cut -d_ -f1)"
  holds "the purge keeps the configuration" test "$(configuration)" = "$files"
  holds "HAProxy starts after the purge" start_haproxy_after_reboot
}
