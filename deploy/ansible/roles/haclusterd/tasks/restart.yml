# If this fails, the play ends and the old daemon keeps running.
- name: Check that the installed program can start with the files of the daemon
  ansible.builtin.shell: |
    pid=$(systemctl show --value -p MainPID haclusterd)
    [ "$pid" = 0 ] || exec haclusterd check --daemon "$pid"
    haclusterd check
  changed_when: false

- name: Wait until the cluster can spare this node
  ansible.builtin.include_tasks: spare.yml
  when: not ansible_check_mode

- name: Restart the daemon without moving its VIPs
  ansible.builtin.systemd_service:
    name: haclusterd
    state: restarted

- name: Wait until the cluster is healthy again
  ansible.builtin.include_tasks: wait.yml
