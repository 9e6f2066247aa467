# Creates, configures and upgrades a cluster: ansible-playbook -i inventory.yml site.yml
# See docs/guide/ansible.md.
- name: Install, configure and upgrade haclusterd
  hosts: haclusterd
  become: true
  serial: 1 # One node after the other. The play stops at the first failure.
  roles:
    - haclusterd

- name: Let the earlier hosts trust those that have joined after them
  hosts: haclusterd
  become: true
  gather_facts: false
  serial: 1
  tasks:
    - name: Run the role again
      ansible.builtin.include_role:
        name: haclusterd
      when: inventory_hostname in haclusterd_files_hosts | default([])
