# A single node is never safe to stop, but must still be able to restart.
- name: Wait until this node is safe to stop
  ansible.builtin.command:
    argv: [haclusterd, simulate, --down, "{{ haclusterd_name }}", -o, json]
  register: haclusterd_forecast
  changed_when: false
  # The exit code is about a crash, not a clean stop. If the daemon does not answer yet, there is no output.
  failed_when: false
  # The last attempt ends the wait, because Ansible fails a task that runs out of retries.
  until: >-
    haclusterd_forecast.attempts | default(1) > haclusterd_safe_to_stop_retries | int
    or (haclusterd_forecast.stdout | length > 0 and (haclusterd_forecast.stdout | from_json).safe_to_stop)
  retries: "{{ haclusterd_safe_to_stop_retries | int + 1 }}"
  delay: 1

- name: Warn that a VIP may lose its owner
  vars:
    haclusterd_answer: "{{ haclusterd_forecast.stdout | default('{}', true) | from_json }}"
  when: not haclusterd_answer.safe_to_stop | default(false)
  ansible.builtin.debug:
    msg: >-
      WARNING: safe_to_stop is {{ 'false' if 'safe_to_stop' in haclusterd_answer else 'missing' }} in
      `haclusterd simulate --down {{ haclusterd_name }} -o json`, so a VIP may lose its owner if the daemon does not return.
      It restarts anyway if `haclusterd status` shows a healthy cluster.

# The same test follows the restart. If it fails, no node should have been changed.
- name: Wait until the cluster is healthy
  ansible.builtin.include_tasks: wait.yml
