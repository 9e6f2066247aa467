- name: Check that the play changes one node at a time
  ansible.builtin.assert:
    that: ansible_play_batch | length == 1
    fail_msg: "Set `serial: 1` in the play. If several voters restart at the same time, the VIPs have no owner."
    quiet: true

# Ignoring it could create the cluster on another host.
- name: Check that no removed variable is set
  ansible.builtin.assert:
    that: haclusterd_issuer is not defined
    fail_msg: "The variable `haclusterd_issuer` no longer exists. Rename it to `haclusterd_first`."
    quiet: true

- name: Check whether this host is already in a cluster
  ansible.builtin.stat:
    path: /var/lib/haclusterd/identity.pem
  register: haclusterd_identity

- name: Install the program
  ansible.builtin.include_tasks: install.yml

- name: Create the configuration directory
  ansible.builtin.file:
    path: /etc/haclusterd
    state: directory
    mode: "0755"

- name: Find the hosts to trust
  ansible.builtin.include_tasks: files.yml
  when: inventory_hostname in haclusterd_files_hosts

- name: Write the configuration
  ansible.builtin.template:
    src: haclusterd.toml.j2
    dest: /etc/haclusterd/haclusterd.toml
    mode: "0600"
    validate: haclusterd --config %s check
  register: haclusterd_file

- name: Let certbot push its renewals
  ansible.builtin.command: haclusterd files prepare-certbot
  changed_when: haclusterd_file is changed
  when: haclusterd_files_hosts | length > 0

- name: Create or join the cluster
  ansible.builtin.include_tasks: join.yml
  when: not haclusterd_identity.stat.exists and not ansible_check_mode

- name: Start the daemon, now and at boot
  ansible.builtin.systemd_service:
    name: haclusterd
    state: started
    enabled: true
    daemon_reload: true
  when: haclusterd_identity.stat.exists or not ansible_check_mode

# A proxy that already runs does not start what its new drop-in wants. The package does this itself.
- name: Find the proxies that run
  ansible.builtin.command: systemctl is-active {{ item }}.service # noqa: command-instead-of-module
  loop: [nginx, haproxy, openresty, angie]
  register: haclusterd_proxies
  changed_when: false
  failed_when: false
  when: haclusterd_binary | length > 0

- name: Keep these proxies running during a handover
  ansible.builtin.systemd_service:
    name: haclusterd-handover@{{ item }}
    state: started
  loop: "{{ haclusterd_proxies.results | selectattr('stdout', 'defined') | selectattr('stdout', '==', 'active') | map(attribute='item') }}"
  when: haclusterd_binary | length > 0

# Always reload, because an earlier run may have stopped before this task. The reload proposes changes of VIPs and
# timers to the cluster. If a key needs a restart, the restart does that.
- name: Reload the configuration
  ansible.builtin.command: haclusterd reload
  register: haclusterd_reload
  changed_when: haclusterd_file is changed and haclusterd_identity.stat.exists
  failed_when: false

- name: Show what the reload has left as it was
  ansible.builtin.debug:
    msg: "{{ haclusterd_reload.stdout_lines | select('match', '(warning|note): ') }}"
  when: haclusterd_reload.stdout | default('') is search('(?m)^(warning|note):')

- name: Check whether the running program has been replaced
  ansible.builtin.shell: readlink "/proc/$(systemctl show --value -p MainPID haclusterd)/exe"
  register: haclusterd_runs
  changed_when: false
  failed_when: false
  check_mode: false

# The running daemon may refuse keys of a newer release.
- name: Check that the cluster has not refused the change
  ansible.builtin.assert:
    that: >-
      haclusterd_reload.rc | default(0) != 1 or 'when the daemon restarts' in haclusterd_reload.stderr
      or '(deleted)' in haclusterd_runs.stdout
    fail_msg: "{{ haclusterd_reload.stderr | default('') }}"
    quiet: true

- name: Restart the daemon
  ansible.builtin.include_tasks: restart.yml
  when: haclusterd_reload.rc | default(0) != 0 or '(deleted)' in haclusterd_runs.stdout

- name: Wait until the new node has joined
  ansible.builtin.include_tasks: wait.yml
  when: not haclusterd_identity.stat.exists
