# Installs or upgrades Watchfire on the servers of one POP, one at a time, and stops at the first
# server that does not join.
#
#   ansible-playbook -i INVENTORY rollout.yml -e packages=DIRECTORY -e config=DIRECTORY
#
# `packages` has the .deb or .rpm files to install. `config` has the content of /etc/watchfire.
- name: Roll out Watchfire
  hosts: all
  serial: 1
  any_errors_fatal: true
  become: true
  vars:
    services: [watchfire] # For HAProxy, add watchfire-sync-haproxy.
    is_debian: "{{ ansible_facts.os_family == 'Debian' }}"
    files: "{{ query('fileglob', packages ~ ('/*.deb' if is_debian else '/*.rpm')) }}"
    cache: /var/cache/watchfire-rollout
  tasks:
    - name: Copy the packages
      ansible.builtin.copy: { src: "{{ item }}", dest: "{{ cache }}/", mode: "0644" }
      loop: "{{ files }}"

    - name: Install the packages, which restarts the running services
      ansible.builtin.command:
        chdir: "{{ cache }}"
        argv: >-
          {{ ['apt-get' if is_debian else 'dnf', 'install', '-y']
             + files | map('basename') | map('regex_replace', '^', './') | list }}
      environment: { LC_ALL: C, DEBIAN_FRONTEND: noninteractive }
      register: installation
      changed_when: installation.stdout is search('Setting up|Running transaction')

    - name: Copy the configuration
      ansible.builtin.copy:
        { src: "{{ config }}/", dest: /etc/watchfire, group: watchfire, mode: "0640", directory_mode: "0750" }
      register: configuration
      diff: false # The directory contains the gossip key.

    - name: Validate the configuration
      ansible.builtin.command: watchfire config check /etc/watchfire/agent.toml
      changed_when: false

    - name: Start the services
      ansible.builtin.systemd_service:
        name: "{{ item }}"
        enabled: true
        state: "{{ 'restarted' if configuration.changed and item == 'watchfire' else 'started' }}"
      loop: "{{ services }}"

    - name: Wait until the agent sees every server that is done
      ansible.builtin.command: watchfire status --json
      register: status
      changed_when: false
      retries: 30
      delay: 2
      until: >-
        status.rc == 0 and (status.stdout | from_json).members | selectattr('state', 'eq', 'alive')
        | list | length > ansible_play_hosts_all.index(inventory_hostname)
