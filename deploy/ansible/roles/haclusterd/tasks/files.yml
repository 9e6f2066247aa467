# The validation of arguments accepts a text as a list, and the daemon would take all of it for the program's name.
- name: Check that the commands for the shared files are lists
  ansible.builtin.assert:
    that: haclusterd_files_test is not string and haclusterd_files_reload is not string
    fail_msg: "Write `haclusterd_files_test` and `haclusterd_files_reload` as lists of words, such as [systemctl, reload, caddy]."
    quiet: true

# The keys come from the hosts themselves, so no voter can give a trusted name another one.
# A host that has not joined yet has none. site.yml runs the role again once all have joined.
- name: Read the keys of the hosts that share files
  ansible.builtin.command:
    cmd: haclusterd files key
    removes: /var/lib/haclusterd/identity.pem
  delegate_to: "{{ item }}"
  loop: "{{ haclusterd_files_hosts | reject('==', inventory_hostname) }}"
  register: haclusterd_files_keys
  changed_when: false
  check_mode: false
