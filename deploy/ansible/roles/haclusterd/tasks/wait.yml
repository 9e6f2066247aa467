# Exit code 0 means that the cluster is healthy. Until the last host has the new configuration, `status` warns that
# hosts differ, with exit code 1. So it does while the only backup is in standby. Both are fine if all voters are in contact.
- name: Wait for `haclusterd status`
  ansible.builtin.command: haclusterd status -o json
  register: haclusterd_status
  vars:
    # If the daemon does not answer yet, there is no output.
    haclusterd_json: "{{ haclusterd_status.stdout | from_json if haclusterd_status.stdout else dict(health=dict(problems=[])) }}"
    haclusterd_codes: "{{ haclusterd_json.health.problems | map(attribute='code') | list }}"
    haclusterd_expected_codes: [files_differ, timers_differ, settings_differ, backup_in_standby, node_in_maintenance]
  changed_when: false
  failed_when: >-
    haclusterd_status.rc != 0 and not
    (haclusterd_status.rc == 1
    and 0 < haclusterd_json.cluster.voters_in_contact == haclusterd_json.cluster.voters | length
    and haclusterd_codes | intersect(haclusterd_expected_codes) | length > 0)
  until: haclusterd_status is success
  retries: 60
  delay: 1
  when: not ansible_check_mode
