# Creates, configures and upgrades a cluster: ansible-playbook -i inventory.yml site.yml
# See docs/guide/ansible.md.
- name: Install, configure and upgrade haclusterd
  hosts: haclusterd
  become: true
  serial: 1 # One node after the other. The play stops at the first failure.
  roles:
    - haclusterd
