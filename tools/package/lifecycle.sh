#!/usr/bin/env bash
# The part of tools/package/trial that installs, tries, adopts and removes Watchfire under traffic.
# That script defines the variables and the helper functions.
# shellcheck disable=SC2154

# Runs the block of commands with the number $3 in the section $2 of the manual's page $1.
run_manual() {
  local commands
  commands=$(awk -v heading="## $2" -v wanted="$3" '
    /^## / { is_section = tolower($0) == heading }
    /^```/ { prints = is_section && $0 == "```sh" && ++count == wanted; next }
    prints' "docs/$1")
  [ -n "$commands" ] && there sh -euc "cd /root/packages; $commands"
}

# Runs the commands of the phase $1 that `watchfire init` prints for the file $2. $3 has options for the shell.
run_steps() {
  local commands
  commands=$(there watchfire init --json --join watchfire.pop1.example.net --avoid --follow --from "$2" | python3 -c '
import json, sys
print("\n".join(line for step in json.load(sys.stdin)["steps"] if step["phase"] == sys.argv[1] for line in step["commands"]))' "$1")
  echo "$commands"
  [ -n "$commands" ] && there sh "-${3:-}c" "cd /root/packages; $commands"
}

# Follows the quick start for the proxy $1 through the phase $2. The page leaves the edits of files to `watchfire init`.
follow_quickstart() {
  case $1:$2 in
    varnish:trial) run_manual start/quickstart.md varnish 1 && run_steps trial /etc/varnish/default.vcl eu ;;
    *:trial) run_manual start/quickstart.md "$1" 1 ;;
    haproxy:steering) run_manual start/quickstart.md haproxy 2 ;;
    nginx:steering) run_steps steering /etc/nginx/nginx.conf eu ;;
    varnish:steering) run_steps steering /etc/varnish/default.vcl eu ;;
    *) return 1 ;;
  esac
}

# Writes Envoy's configuration, with the cluster's health check from standard input.
configure_envoy() {
  { cat <<'YAML'; sed 's/^/    /'; } | there tee /etc/envoy/envoy.yaml > /dev/null
static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: 6081}}
    filter_chains:
    - filters:
      - name: proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: shop
          cluster: shop
  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: {address: {socket_address: {address: 192.0.2.10, port_value: 7000}}}
        - endpoint: {address: {socket_address: {address: 192.0.2.10, port_value: 7001}}}
YAML
}
ENVOY_CHECK='health_checks: [{timeout: 1s, interval: 1s, healthy_threshold: 2, unhealthy_threshold: 2, tcp_health_check: {}}]'

# Makes the proxy $1 serve port 6081 from one live origin and one dead origin.
set_up_proxy() {
  there systemctl stop haproxy nginx varnish
  there systemd-run --quiet python3 -m http.server --directory /srv 7000
  within 10 avoids 7000
  case $1 in
    haproxy)
      printf 'listen shop\n bind :6081\n retries 0\n server one 192.0.2.10:7000 check inter 1s
        server dead 192.0.2.10:7001 check inter 1s\n' | there tee --append /etc/haproxy/haproxy.cfg ;;
    nginx)
      echo 'upstream shop { server 192.0.2.10:7000; server 192.0.2.10:7001; }
        server { listen 6081; location / { proxy_pass http://shop; } }' | there tee /etc/nginx/conf.d/shop.conf ;;
    varnish)
      echo 'vcl 4.1; import directors; probe default { .interval = 1s; }
        backend one { .host = "192.0.2.10:7000"; } backend dead { .host = "192.0.2.10:7001"; }
        sub vcl_init { new shop = directors.round_robin(); shop.add_backend(one); shop.add_backend(dead); }
        sub vcl_recv { set req.backend_hint = shop.backend(); return (pass); }' | there tee /etc/varnish/default.vcl ;;
    envoy)
      cp "$(find target/tools/ -type f -name envoy -size +1M -print -quit)" "/proc/$first/root/usr/bin/"
      there sh -c 'useradd --system envoy; mkdir /etc/envoy; chmod 755 /usr/bin/envoy'
      printf '%s\n' '[Service]' User=envoy \
        'ExecStart=/usr/bin/envoy --disable-hot-restart -c /etc/envoy/envoy.yaml' | there tee /etc/systemd/system/envoy.service
      configure_envoy <<< "$ENVOY_CHECK" ;;
  esac
  there systemctl start "$1" && within 20 avoids 6081
}

# Runs a command under traffic, and prints the number of failed requests.
count_failures() {
  there rm -f /root/stop
  send_traffic 6081 20 > "$work/statuses" &
  local client=$!
  sleep 1
  holds "$@"
  holds "  requests succeed" within 20 avoids 6081
  sleep 2
  there touch /root/stop
  wait "$client"
  failures=$(grep -cv '^200$' "$work/statuses" || true)
  echo "    $failures of $(wc -l < "$work/statuses") requests failed"
}

has_state() { within 20 has "\"state\":\"$1\"" there watchfire status --json; }

begin_trial() { follow_quickstart "$1" trial && has_state trial && within 20 has '1 up, 1 down' there watchfire status; }

end_trial() {
  if [ "$1" = envoy ]; then
    there watchfire init --json --dir /root/lines --follow --from /etc/envoy/envoy.yaml |
      python3 -c 'import json, sys; print(json.load(sys.stdin)["proxy_lines"])' > "$work/lines"
    # The first run prepares the unit, and the second one tests and loads the edit.
    local commands
    commands=$(run_steps steering /etc/envoy/envoy.yaml | grep '^if ')
    configure_envoy < "$work/lines"
    there sh -c "$commands"
  else
    follow_quickstart "$1" steering
  fi && has_state steering
}

remove_watchfire() {
  [ "$1" != envoy ] || configure_envoy <<< "$ENVOY_CHECK"
  run_manual operations/removing.md "$1" 1 2>&1 | tee "$work/removal" && ! grep 'will fail to start' "$work/removal"
}

verify_adoption() {
  if [ "$1" = haproxy ]; then
    holds "the trial's unit has stopped" fails there systemctl is-active --quiet watchfire-trial-haproxy
    there systemctl stop watchfire-sync-haproxy
    holds "a boot starts the enabled units" there systemctl start multi-user.target
    holds "with the sync process" there systemctl is-active --quiet watchfire-sync-haproxy
    return
  fi
  local package
  package=$(there dpkg-query --show --showformat "\${Package}" "*$1*watchfire")
  holds "an early removal names the files" has "^/etc/$1/" there dpkg --no-triggers --remove "$package"
  holds "the package installs again" there sh -c "dpkg --install /root/packages/${package}_*.deb"
  [ "$1" = envoy ] || return 0
  there sh -c 'gpasswd --delete envoy watchfire-readers; sleep 2; systemctl restart envoy' > /dev/null
  holds "doctor notices an Envoy without access" within 30 has 'module does not report' there watchfire doctor
  there sh -c 'gpasswd --add envoy watchfire-readers; systemctl restart envoy' > /dev/null
  holds "and Envoy recovers" within 20 avoids 6081
}

# A restart fails a varying number of requests, so only the other steps have a bound.
lifecycle() {
  local proxy step failures server=1
  [ $# -gt 0 ] || set -- haproxy nginx varnish envoy
  for proxy; do
    [ "$server" = 1 ] || boot "$server"
    server=$((server + 1))
    bring "$packages" packages
    there systemctl disable --quiet nginx varnish 2> /dev/null
    holds "$proxy runs alone" set_up_proxy "$proxy"
    count_failures "$proxy restarts alone" there systemctl restart "$proxy"
    for step in begin_trial end_trial remove_watchfire; do
      count_failures "$step $proxy" "$step" "$proxy"
      case $step:$proxy in
        end_trial:envoy | remove_watchfire:envoy) echo "    This step restarts $proxy." ;;
        *) holds "  no request has failed" test "$failures" = 0 ;;
      esac
      [ "$step" != end_trial ] || verify_adoption "$proxy"
    done
    count_failures "$proxy restarts after the removal" there systemctl restart "$proxy"
  done
}

# Writes an nginx.conf in the layout $1, whose upstreams have one live origin and one dead origin.
write_layout() {
  local servers='server 192.0.2.10:7000; server 192.0.2.10:7001;'
  local site="upstream shop { $servers } server { listen 6081; location / { proxy_pass http://shop; } }"
  case $1 in
    debian | no-package) ;;
    no-modules-enabled)
      there useradd --system nginx
      there sed -i '/modules-enabled/d; s/^user .*/user nginx;/' /etc/nginx/nginx.conf ;;
    no-conf.d)
      there sed -i '/conf\.d/d' /etc/nginx/nginx.conf
      there tee /etc/nginx/sites-enabled/shop <<< "$site" ;;
    stream)
      there tee --append /etc/nginx/nginx.conf <<< "stream { upstream relay { $servers } server { listen 6082; proxy_pass relay; } }" ;;
  esac
  there systemctl restart nginx
}

# Adopts nginx with the printed steps, in each layout and without the module's package.
layouts() {
  local layout failures count server=1
  for layout in debian no-modules-enabled no-conf.d stream no-package; do
    [ "$server" = 1 ] || boot "$server"
    server=$((server + 1))
    bring "$packages" packages
    holds "nginx runs alone" set_up_proxy nginx
    holds "in the layout $layout" write_layout "$layout"
    holds "the agent is installed" there sh -c 'dpkg --install /root/packages/watchfire_*.deb'
    [ "$layout" != no-package ] || there sh -c 'rm /root/packages/libnginx*'
    count_failures "the trial begins" run_steps trial /etc/nginx/nginx.conf
    holds "  no request has failed" test "$failures" = 0
    if [ "$layout" = no-package ]; then
      count_failures "the steps that end the trial fail" fails run_steps steering /etc/nginx/nginx.conf
    else
      count_failures "the trial ends" run_steps steering /etc/nginx/nginx.conf
    fi
    holds "  no request has failed" test "$failures" = 0
    holds "nginx's files are valid" there nginx -t
    if [ "$layout" = no-package ]; then
      holds "the trial continues" has_state trial
      continue
    fi
    count=$([ "$layout" = stream ] && echo 4 || echo 2)
    holds "Watchfire covers $count servers" within 20 has "Watchfire covers $count of $count" there watchfire status
    holds "each block reads the table" within 20 test_blocks $((count / 2))
    there watchfire origin down shop/192.0.2.10:7000 > /dev/null
    there watchfire origin down shop/192.0.2.10:7001 > /dev/null
    holds "an override reaches nginx" within 5 fails avoids 6081
  done
}

test_blocks() { [ "$(there watchfire doctor | grep -c 'nginx (.* reads the table')" = "$1" ]; }
