#!/usr/bin/env bash
# The parts of tools/package/trial that test the playbook. That script defines the variables and the
# helper functions.
# shellcheck disable=SC2154

hosts=()

# Starts three servers on one network, and writes their inventory and a configuration without origins.
create_pop() {
  local switch=$first number
  nsenter --target "$switch" --net ip link add switch up type bridge
  for number in 1 2 3; do
    if [ "$number" != 1 ]; then
      boot "$number"
      nsenter --target "$first" --net ip link set peer0 netns "$switch" name "peer$number"
      nsenter --target "$switch" --net ip link set "peer$number" master switch up
    else
      nsenter --target "$switch" --net ip link set peer0 master switch
    fi
    echo "edge-$number ansible_host=$first" >> "$work/inventory"
    hosts+=("$first")
  done
  # Stands in for ssh. Its last two arguments are the host, which is a process id, and the command.
  cat > "$work/enter" <<'SCRIPT'
#!/bin/bash
exec nsenter --target "${@: -2:1}" --all --root --wd env -i PATH=/usr/sbin:/usr/bin HOME=/root sh -c "${@: -1}"
SCRIPT
  chmod +x "$work/enter"
  mkdir -p "$work/config/origins.d"
  dpkg-deb --extract "$packages"/watchfire_*.deb "$work/files"
  "$work/files/usr/bin/watchfire" key new "$work/config/pop.key"
  printf '[gossip]\njoin = ["192.0.2.1"]\nkey_file = "pop.key"\n' > "$work/config/agent.toml"
}

# Runs the playbook with the packages in $work/$1, the configuration in $work/$2, and further options.
play() {
  ANSIBLE_SSH_EXECUTABLE=$work/enter ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_PIPELINING=true \
    ANSIBLE_HOME=$work/ansible ansible-playbook --inventory "$work/inventory" \
    -e "packages=$work/$1 config=$work/$2 ansible_become=false" \
    -e "ansible_python_interpreter=/usr/bin/python3" "${@:3}" \
    agent/examples/rollout.yml < /dev/null | tee "$work/recap"
}

# Runs a command for each server, and fails at the first failure.
on_each() {
  local first
  for first in "${hosts[@]}"; do
    "$@" || return 1
  done
}

roll_out() {
  create_pop
  mkdir "$work/new"
  cp "$packages"/{watchfire,libwatchfire-table}_*.deb "$work/new"
  origin shop-1 > "$work/config/origins.d/shop.toml"
  origin shop-2 > "$work/config/origins.d/a.toml"
  origin shop-3 > "$work/config/origins.d/b.toml"
  holds "the playbook installs three servers" play new config
  holds "they form one POP" has '"name": *"edge-1"' there watchfire status --json
  holds "a second run succeeds" play new config
  holds "and changes nothing" test "$(grep -c 'changed=0 .*failed=0' "$work/recap")" = 3

  rm "$work"/config/origins.d/{a,b}.toml
  holds "the removal of most origins stops the playbook" fails play new config
  holds "with the remedy" grep -q allow-removals "$work/recap"
  holds "it continues if the removal is allowed" play new config -e allow_removals=true
  holds "the origins are removed" within 5 on_each fails is_listed 'shop-[23]'

  origin shop-4 | write a.toml
  origin shop-5 | write "it's b.toml"
  holds "the playbook meets further obsolete files" play new config -e allow_removals=true
  holds "and lists them" grep -q "renamed.*/var/backups/watchfire/.*a.toml" "$work/recap"
  holds "every version of each file is kept" \
    test "$(there grep -rho 'shop-.' /var/backups/watchfire | sort | xargs)" = "shop-2 shop-3 shop-4 shop-5"
  holds "where only root can read it" fails has shop- as watchfire grep -rh shop- /var/backups/watchfire
  holds "and the agent does not load it" within 5 fails is_listed 'shop-[2-5]'
}

# Upgrades from the packages in $1, replaces the snapshots with followed files, and reverts both at once.
# Further arguments are options of ansible-playbook for that rollback.
roll_back() {
  local units=(watchfire watchfire-sync-haproxy watchfire-serve) clients=() port file
  local services='{"services": ["watchfire", "watchfire-sync-haproxy", "watchfire-serve"]}'
  create_pop
  mkdir "$work"/{old,new,empty}
  cp "$1"/{watchfire,libwatchfire-table,libnginx-mod-http-watchfire}_*.deb "$work/old"
  cp "$packages"/{watchfire,libwatchfire-table,libnginx-mod-http-watchfire}_*.deb "$work/new"
  on_each configure_checks
  write_configurations
  holds "the playbook installs $(version_of old)" play old config -e "$services"
  holds "the proxies start" on_each there systemctl restart haproxy nginx
  for file in shop/overridden shop/192.0.2.10:82; do
    holds "an operator overrides $file" there watchfire origin down "$file"
  done
  for port in 8080 8081; do
    holds "port $port uses only the good origin" within 30 on_each avoids "$port"
    on_each start_client "$port"
  done

  refuses "an empty package directory" empty config 'found 0 watchfire packages'
  cp -r "$work/config" "$work/invalid"
  echo 'name = ' >> "$work/invalid/origins.d/nginx.toml"
  refuses "an invalid origins file" new invalid 'nginx.toml'
  cp -r "$work/config" "$work/unreadable"
  sed -i 's|"pop.key"|"/etc/root.key"|' "$work/unreadable/agent.toml"
  on_each there install -m 600 /etc/watchfire/pop.key /etc/root.key
  refuses "a key that only root can read" new unreadable 'root.key'

  # On the last server, the playbook itself must restart the services.
  deny_restarts
  holds "the playbook upgrades to $(version_of new)" play new config -e "$services"
  holds "every service runs that version" on_each runs new
  holds "nginx reloads" on_each there systemctl reload nginx
  holds "the playbook switches to followed files" play new followed -e "$services"
  holds "the snapshots are moved aside" on_each fails has toml there ls /etc/watchfire/origins.d
  first=${hosts[0]} holds "a server switches to socket activation" \
    there sh -ec 'systemctl disable --now watchfire-serve; systemctl enable --now watchfire-serve.socket'

  refuses "a rollback with the newer configuration" old followed verify_depth
  holds "the playbook rolls back to $(version_of old)" play old config -e "$services" "${@:2}"
  holds "every service runs that version" on_each runs old
  holds "nginx reloads" on_each there systemctl reload nginx
  holds "serve answers with the override" within 5 on_each has 503 there curl -si http://127.0.0.1:5778/v1/up/shop/overridden
  sleep 8

  holds "the clients have run until now" kill -0 "${clients[@]}"
  on_each there touch /root/stop
  wait "${clients[@]}"
  for port in 8080 8081; do
    sort "$work/statuses-$port"-* | uniq -c
    holds "no request to port $port failed" test "$(sort -u "$work/statuses-$port"-*)" = 200
  done
}

# Configures the proxies with checks that can be converted, and no origins file.
configure_checks() {
  there mkdir -p /etc/watchfire/origins.d
  configure_proxies
  there rm -r /etc/watchfire /etc/systemd/system/haproxy.service.d
  there systemctl daemon-reload
  there sed -i '/^ *server .* 192.0.2.10:/s/$/ check inter 1s/' /etc/haproxy/haproxy.cfg
}

# Adds the old release's snapshots to $work/config, and writes $work/followed, which has none.
write_configurations() {
  local proxy source
  cp -r "$work/config" "$work/followed"
  # The rollback must meet a key that the previous release does not support.
  printf '[defaults]\navoid = true\nverify_depth = 9\n' >> "$work/followed/agent.toml"
  dpkg-deb --extract "$work"/old/watchfire_*.deb "/proc/$first/root/root/old"
  for source in /etc/haproxy/haproxy.cfg /etc/nginx/nginx.conf; do
    proxy=$(basename "${source%.*}")
    there /root/old/usr/bin/watchfire config convert "$proxy" "$source" > "$work/config/origins.d/$proxy.toml"
    printf '[[origins.follow]]\nkind = "%s"\nfiles = ["%s"]\n' "$proxy" "$source" >> "$work/followed/agent.toml"
  done
  # These keys apply to nginx.
  printf '%s\n' 'health_path = "/"' 'pool = [{ match = "shop", move_clients = true }]' >> "$work/followed/agent.toml"
}

start_client() {
  send_traffic "$1" 50 > "$work/statuses-$1-$first" &
  clients+=($!)
}

version_of() { dpkg-deb --field "$work/$1"/watchfire_*.deb Version | cut -d- -f1; }

# Succeeds if the packages in $work/$1 are installed, and every service runs their program.
runs() {
  local pid
  there systemctl is-active "${units[@]}" > /dev/null || return 1
  for pid in $(main_pids); do
    has "^watchfire $(version_of "$1") " there "/proc/$pid/exe" --version || return 1
  done
  test "$(there dpkg-query --show '*watchfire*' | grep -c "[[:space:]]$(version_of "$1")-")" = 3
}

describe_server() {
  main_pids
  there dpkg-query --show '*watchfire*'
  there find /etc/watchfire -type f -exec sha256sum {} +
}

# Shows that the playbook refuses $1: with the packages $2 and the configuration $3, it prints $4.
refuses() {
  local before
  before=$(on_each describe_server)
  holds "the playbook refuses $1" fails play "$2" "$3"
  holds "and names the cause" grep -q "^fatal.*$4" "$work/recap"
  holds "and changes no server" test "$(on_each describe_server)" = "$before"
}
