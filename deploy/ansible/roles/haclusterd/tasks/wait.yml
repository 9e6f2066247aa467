# Exit code 0 means that the cluster is healthy. Until the last host has the new configuration, `status` warns that
# hosts differ, with exit code 1. So it does while the only backup is in standby. Both are fine if all voters are in contact.
- name: Wait for `haclusterd status`
  ansible.builtin.command: haclusterd status
  register: haclusterd_status
  changed_when: false
  failed_when: >-
    haclusterd_status.rc != 0 and not
    (haclusterd_status.rc == 1 and haclusterd_status.stdout is search('has other VIPs or timers|is in standby')
    and haclusterd_status.stdout is search('voters (\\d+)/\\1 in contact'))
  until: haclusterd_status is success
  retries: 60
  delay: 1
  when: not ansible_check_mode
