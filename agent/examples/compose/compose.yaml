# HAProxy, the agent and the sync process on one server. docs/start/containers.md has the steps.
x-unprivileged: &unprivileged
  restart: always
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  haproxy:
    <<: *unprivileged
    image: ${HAPROXY_IMAGE:-haproxy:3.2}
    command: [haproxy, -W, -db, -f, /usr/local/etc/haproxy/haproxy.cfg]
    user: "99:99"
    network_mode: host
    volumes:
      - ./haproxy:/usr/local/etc/haproxy:ro
      - socket:/var/lib/haproxy

  agent:
    <<: *unprivileged
    image: localhost/watchfire
    build:
      context: .
      dockerfile: Containerfile
      args:
        BASE: ${BASE_IMAGE:-debian:13-slim}
    # The agent takes its name and its address from the server, and probes along the same path as the proxy.
    network_mode: host
    volumes:
      - ./watchfire:/etc/watchfire:ro
      - ./haproxy:/usr/local/etc/haproxy:ro
      - state:/var/lib/watchfire
      - table:/run/watchfire

  # The admin socket gives full control of HAProxy, so this process has its own user, and no network.
  sync:
    <<: *unprivileged
    image: localhost/watchfire
    depends_on: [agent]
    command:
      [sync, haproxy, /var/lib/haproxy/admin.sock, --state-file, /run/sync/servers, --reports, /run/watchfire/reports.sock]
    user: "992:991"
    group_add: ["99"]
    network_mode: none
    volumes:
      - socket:/var/lib/haproxy
      - table:/run/watchfire
      - sync:/run/sync

volumes:
  state: {}
  table:
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=990,gid=990,mode=755"}
  socket:
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=99,gid=99,mode=750"}
  sync:
    driver_opts: {type: tmpfs, device: tmpfs, o: "uid=992,mode=700"}
