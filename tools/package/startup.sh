#!/usr/bin/env bash
# The part of tools/package/trial that tests `watchfire init` with the ways in which systemd can start a proxy.
# That script defines the variables and the helper functions.
# shellcheck disable=SC2154

# Defines the service $1 with the further arguments as its settings, without starting it.
define_service() {
  printf '%s\n' '[Service]' "${@:2}" | there tee "/etc/systemd/system/$1.service" > /dev/null
  there systemctl daemon-reload
}

# Replaces the previous service with one that listens on port 8000. The arguments are those of define_service.
run_service() {
  [ -z "${service:-}" ] || there systemctl stop "$service"
  service=$1
  define_service "$@"
  there systemctl start "$service" && within 30 avoids 8000
}

# Succeeds if the JSON that `watchfire init` prints for the file $1 has the text $2.
init_prints() {
  there rm -rf /root/init
  there watchfire init --json --dir /root/init --from "$1" | tee "$work/report" || true
  grep -qF -- "$2" "$work/report"
}

# Succeeds if the steps for the file $1 reload the current service, and systemd can do that.
reloads_service() { init_prints "$1" "systemctl reload $service;" && there systemctl reload "$service"; }

# Succeeds if the steps for the file $1 name no unit.
names_no_service() { init_prints "$1" '"unit":null' && ! grep -q '"pid":null\|systemctl re' "$work/report"; }

find_nginx_services() {
  local file=/srv/lb/nginx.conf start
  local options="-c $file -g 'daemon off;'" reload="ExecReload=/usr/sbin/nginx -c $file -s reload"
  there mkdir -p /srv/lb/sites /opt/lb
  there install -d -o www-data /srv/lb/run
  there tee "$file" > /dev/null <<'NGINX'
pid /srv/lb/run/pid;
events {}
http {
    access_log off;
    include /srv/lb/sites/*;
    server { listen 8000; return 200; }
}
NGINX
  there tee /srv/lb/sites/shop > /dev/null <<< 'upstream shop { server 192.0.2.10:7000; }'
  # The added byte makes this another build.
  there sh -c 'cp /usr/sbin/nginx /opt/lb/ && echo >> /opt/lb/nginx'

  for start in "nginx $options" "@nginx /gone/nginx $options" "env A=1 nginx $options" \
    "sh -c \"exec nginx $options\"" "sh -c \"nginx $options; exit\""; do
    holds "ExecStart=${start%% -c /*} runs" run_service edge "ExecStart=$start" "$reload"
    holds "  and gets its reload" reloads_service "$file"
    holds "  and its program" grep -qF '"program":"/usr/sbin/nginx"' "$work/report"
    there cp /opt/lb/nginx /usr/local/sbin/
    holds "  an earlier program in the search path is noticed" init_prints "$file" 'than /usr/local/sbin/nginx'
    there rm /usr/local/sbin/nginx
    define_service edge "ExecStart=${start/nginx.conf/other.conf}"
    holds "  and so is another file" init_prints "$file" 'will next start with other files'
  done
  holds "a shell without root starts nginx" \
    run_service edge User=www-data "ExecStart=sh -c \"nginx $options; exit\"" "$reload"
  holds "  and gets its reload" reloads_service "$file"
  holds "a service cannot reload" run_service edge "ExecStart=nginx $options"
  holds "  so nginx reloads itself" init_prints "$file" ' -s reload;'
  holds "a service has its own PATH" run_service edge Environment=PATH=/opt/lb "ExecStart=nginx $options"
  holds "  which systemd does not search" init_prints "$file" '"program":"/usr/sbin/nginx"'
  holds "a service has ExecSearchPath=" run_service edge ExecSearchPath=/opt/none:/opt/lb "ExecStart=nginx $options"
  holds "  which systemd searches" init_prints "$file" '"program":"/opt/lb/nginx"'
  define_service edge ExecSearchPath=/opt/none "ExecStart=nginx $options"
  holds "  and which can lack the program" init_prints "$file" 'is not in /opt/none'

  holds "nginx forks" run_service edge Type=forking "ExecStart=nginx -c $file" "$reload"
  holds "  and gets its reload" reloads_service "$file"
  holds "a service has no main process" run_service edge Type=oneshot RemainAfterExit=yes "ExecStart=nginx -c $file" "$reload"
  holds "  and gets its reload" reloads_service "$file"

  printf '#!/bin/sh\nnginx -c %s\n"$@"\n' "$file" | there sh -c 'cat > /opt/lb/script; chmod +x /opt/lb/script'
  holds "a boot script leaves nginx behind" run_service boot Type=oneshot RemainAfterExit=yes ExecStart=/opt/lb/script
  holds "  and its service is not used" names_no_service "$file"
  holds "a supervisor runs beside nginx" run_service supervisor 'ExecStart=/opt/lb/script sleep infinity'
  holds "  and its service is not used" names_no_service "$file"
  holds "nginx outlives its service" run_service nginx@left KillMode=process Type=oneshot "ExecStart=nginx -c $file"
  holds "  which is not used" names_no_service "$file"
  there nginx -c "$file" -s stop 2> /dev/null
  within 10 fails avoids 8000 2> /dev/null

  # The server's own site has another name than the one in the root directory.
  there sh -ec 'mkdir -p /srv/root/srv; cp -a /srv/lb /srv/root/srv/; cd /srv/root
    mkdir -p dev etc run usr/sbin var/lib/nginx var/log/nginx; touch dev/null; cp /etc/passwd /etc/group etc/
    ldd /usr/sbin/nginx | grep -o "/[^ ]*" | xargs cp --parents --target-directory . /usr/sbin/nginx
    sed s/shop/jailed/ srv/lb/sites/shop > srv/site; ln -sf /srv/site srv/lb/sites/shop'
  for start in PrivateTmp=no PrivateTmp=yes; do
    holds "nginx has a root directory and $start" run_service jail RootDirectory=/srv/root "$start" "ExecStart=nginx $options"
    holds "  in which its site is found" init_prints "/srv/root$file" '"/":"/srv/root"'
    holds "  and converted" grep -q jailed "$work/report"
  done
}

count_fetches() {
  there curl --fail --silent --output /dev/null 'http://127.0.0.1:8000/?[1-50]'
  there varnishstat -1 -f MAIN.cache_miss | awk '{ print $2 }'
}

# Adopts a Varnish whose service has the settings in the arguments, and verifies that it keeps its cache.
keep_varnishs_cache() {
  local file=/srv/lb/default.vcl
  there sh -c 'systemctl stop watchfire; gpasswd --delete vcache watchfire-readers
    rm -rf /etc/watchfire/agent.toml /var/lib/watchfire /run/watchfire/*' > /dev/null
  printf 'vcl 4.1;\nbackend one { .host = "192.0.2.10:7000"; .probe = { .interval = 1s; } }\n' | there tee "$file" > /dev/null
  holds "Varnish runs with ${1:-no reload}" run_service cache "$@" \
    "ExecStart=varnishd -j unix,user=vcache -F -a :8000 -p default_ttl=3600 -f $file"
  local misses
  misses=$(count_fetches)
  holds "  the trial begins" run_steps trial "$file" eu
  holds "  and compares" has_state trial
  holds "  the trial ends" run_steps steering "$file" eu
  holds "  the agent restarts" there systemctl restart watchfire
  holds "  and steers" has_state steering
  holds "  the VMOD reads the table" within 20 has 'reads the table' there watchfire doctor
  holds "  another user cannot" fails there setpriv --reuid nobody --regid nogroup --clear-groups test -r /run/watchfire/table
  holds "  no object was fetched again" test "$(count_fetches)" = "$misses" -a "$misses" -ge 50
}

startup() {
  local service
  bring "$packages" packages
  holds "the packages install" there sh -c 'cd /root/packages; dpkg --install watchfire_* libwatchfire-table_* varnish-vmod*'
  there systemctl stop haproxy nginx varnish
  there systemd-run --quiet python3 -m http.server --directory /srv 7000
  find_nginx_services
  keep_varnishs_cache ExecReload=/usr/share/varnish/varnishreload
  keep_varnishs_cache
}
