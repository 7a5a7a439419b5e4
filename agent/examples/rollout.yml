# Installs, upgrades or rolls back Watchfire on the servers of one POP, one at a time, and stops at
# the first server that fails.
#
#   ansible-playbook -i INVENTORY rollout.yml -e packages=DIRECTORY -e config=DIRECTORY
#
# `packages` has the .deb or .rpm files of one release. `config` has the content of /etc/watchfire,
# which that release must accept. A *.toml file that root owns and `config` lacks moves to a new
# directory in /var/backups/watchfire.
- name: Roll out Watchfire
  hosts: all
  serial: 1
  any_errors_fatal: true
  become: true
  vars:
    services: [watchfire] # For HAProxy, add watchfire-sync-haproxy.
    allow_removals: false # Whether to remove more origins than origins.removals_max_percent allows.
    is_debian: "{{ ansible_facts.os_family == 'Debian' }}"
    files: "{{ query('fileglob', packages ~ ('/*.deb' if is_debian else '/*.rpm')) }}"
    paths: "{{ files | map('basename') | map('regex_replace', '^', cache ~ '/') | list }}"
    agents: "{{ paths | select('search', '/watchfire[-_][0-9][^/]*$') | list }}"
    install: >-
      {{ (['apt-get', '--allow-downgrades', '--no-remove'] if is_debian else ['dnf']) + ['install', '-y'] + paths }}
    cache: /var/cache/watchfire-rollout
    stage: "{{ cache }}/stage"
    backups: /var/backups/watchfire
    # Selects the obsolete files below the working directory. Tenants keep their files.
    find_obsolete: find . -name '*.toml' ! -type d -user root ! -exec test -e {{ stage }}/config/{} \;
  environment: { LC_ALL: C, DEBIAN_FRONTEND: noninteractive }
  tasks:
    - name: Check the packages
      ansible.builtin.assert:
        that: agents | length == 1
        fail_msg: >-
          found {{ agents | length }} watchfire packages for {{ ansible_facts.os_family }} in {{ packages }};
          set `packages` to a directory with the packages of one release
        quiet: true

    - name: Check the configuration directory
      ansible.builtin.assert:
        that: query('fileglob', config ~ '/agent.toml') | length == 1
        fail_msg: "{{ config }} has no agent.toml; set `config` to a directory with the content of /etc/watchfire"
        quiet: true

    - name: Copy the packages
      ansible.builtin.copy: { src: "{{ item }}", dest: "{{ cache }}/", mode: "0644" }
      loop: "{{ files }}"

    # The packages restart the agent, so a configuration that their program accepts must be in place first.
    - name: Replace the configuration if the new program accepts it
      block:
        - name: Resolve the dependencies, unpack the program and create its user
          ansible.builtin.shell: |
            set -e
            {{ install | map('quote') | join(' ') }} {{ '--download-only' if is_debian else '--downloadonly' }}
            rm -rf {{ stage }}
            install -d -m 755 {{ cache }} {{ stage }}
            {{ 'dpkg-deb --fsys-tarfile' if is_debian else 'rpm2archive - <' }} {{ agents[0] | quote }} |
              tar -x{{ '' if is_debian else 'z' }} -C {{ stage }} ./usr/bin ./usr/lib/sysusers.d
            systemd-sysusers {{ stage }}/usr/lib/sysusers.d/watchfire.conf
            install -d -m 750 -g watchfire /etc/watchfire
          changed_when: false

        - name: Stage the configuration
          ansible.builtin.copy:
            { src: "{{ config }}/", dest: "{{ stage }}/config/", group: watchfire, mode: "0640", directory_mode: "0750" }
          changed_when: false
          diff: false # The directory contains the gossip key.

        # The program sees the future /etc/watchfire, and has the user and the privileges of the service.
        - name: Validate the configuration
          ansible.builtin.shell: |
            set -e
            cp -a /etc/watchfire/. {{ stage }}/etc
            cp -a --remove-destination {{ stage }}/config/* {{ stage }}/etc
            cd {{ stage }}/etc
            {{ find_obsolete }} -delete
            systemd-run --quiet --wait --pipe --collect --uid=watchfire \
              -p "$(systemctl show watchfire -p SupplementaryGroups)" \
              -p "$(systemctl show watchfire -p AmbientCapabilities)" \
              -p StateDirectory=watchfire -p StateDirectoryMode=0700 \
              -p LogsDirectory=watchfire -p LogsDirectoryMode=0750 \
              -p RuntimeDirectory=watchfire -p RuntimeDirectoryPreserve=yes \
              -p BindReadOnlyPaths={{ stage }}/etc:/etc/watchfire \
              {{ stage }}/usr/bin/watchfire config check /etc/watchfire/agent.toml
          changed_when: false

        - name: Copy the configuration
          ansible.builtin.copy:
            { src: "{{ config }}/", dest: /etc/watchfire, group: watchfire, mode: "0640", directory_mode: "0750" }
          register: configuration
          diff: false

        # The reload keeps the origins that move to another source. It fails if the agent is stopped or too old.
        - name: Move the obsolete origins files aside
          ansible.builtin.shell:
            chdir: /etc/watchfire
            cmd: |
              watchfire reload --config agent.toml >&2
              set -e
              [ -n "$({{ find_obsolete }} -print)" ] || exit 0
              mkdir -p {{ backups }}
              # Only root can enter this directory.
              aside=$(mktemp -d {{ backups }}/$(date -u +%Y-%m-%dT%H%M%SZ).XXXX)
              {{ find_obsolete }} -exec sh -ec 'for file; do mkdir -p "$0/${file%/*}"; mv -v "$file" "$0/$file"; done' "$aside" {} +
          register: move
          changed_when: move.stdout != ''

        - name: List the moved files
          ansible.builtin.debug: { var: move.stdout_lines }
          when: move.changed
      always:
        - name: Delete the staged files
          ansible.builtin.file: { path: "{{ stage }}", state: absent }
          changed_when: false

    - name: Record the agent's process
      ansible.builtin.command: systemctl show watchfire -p MainPID --value
      register: before
      changed_when: false

    - name: Install the packages, which restarts the running services
      ansible.builtin.command: { argv: "{{ install }}" }
      register: installation
      changed_when: installation.stdout is search('Setting up|Running transaction')

    # The packages restart nothing if policy-rc.d denies it, or if they are already installed.
    - name: Restart the services that have an outdated program or configuration
      ansible.builtin.shell: |
        set -e
        main_pid() { systemctl show -p MainPID --value "$@" | grep -vx 0; }
        for pid in $(main_pid watchfire watchfire-sync-haproxy watchfire-serve); do
          if [ ! /proc/$pid/exe -ef /usr/bin/watchfire ]; then
            echo restarting
            exec /usr/lib/watchfire/restart-services --force
          fi
        done
        if {{ configuration.changed | lower }} && [ "$(main_pid watchfire)" = {{ before.stdout }} ]; then
          echo restarting
          systemctl restart watchfire
        fi
      register: restart
      changed_when: restart.stdout != ''

    - name: Start the services
      ansible.builtin.systemd: { name: "{{ item }}", enabled: true, state: started }
      loop: "{{ services }}"

    - name: Verify that the agent has applied every file and removal
      ansible.builtin.command: >-
        watchfire reload --config /etc/watchfire/agent.toml {{ '--allow-removals' if allow_removals | bool else '' }}
      changed_when: false

    - name: Wait until the agent sees every server that is done
      ansible.builtin.command: watchfire status --json
      register: status
      changed_when: false
      retries: 30
      delay: 2
      until: >-
        status.rc == 0 and (status.stdout | from_json).members | selectattr('state', 'eq', 'alive')
        | list | length > ansible_play_hosts_all.index(inventory_hostname)
