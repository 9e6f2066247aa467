- name: Copy the package
  ansible.builtin.copy:
    src: "{{ haclusterd_package }}"
    dest: /var/cache/haclusterd.deb
    mode: "0644"
  register: haclusterd_deb
  when: haclusterd_package is search('\.deb$')

# policy_rc_d keeps the package from restarting the daemon. A later task does it once the cluster is healthy.
- name: Install the package from its file
  ansible.builtin.apt:
    deb: /var/cache/haclusterd.deb
    allow_downgrade: true
    policy_rc_d: 101
  when:
    - haclusterd_package is search('\.deb$')
    - not (ansible_check_mode and haclusterd_deb is changed)

- name: Install the package from a repository
  ansible.builtin.apt:
    name: "{{ haclusterd_package }}"
    state: latest # noqa: package-latest
    update_cache: true
    policy_rc_d: 101
  when: haclusterd_package | length > 0 and haclusterd_package is not search('\.deb$')

- name: Copy the program
  ansible.builtin.copy:
    src: "{{ haclusterd_binary }}"
    dest: /usr/sbin/haclusterd
    mode: "0755"
  when: haclusterd_binary | length > 0

- name: Create the directories for the drop-ins of the proxies
  ansible.builtin.file:
    path: "/etc/systemd/system/{{ item }}.service.d"
    state: directory
    mode: "0755"
  loop: [nginx, haproxy, openresty, angie]
  when: haclusterd_binary | length > 0

- name: Remove the unit that haclusterd-handover@.service replaces
  ansible.builtin.file:
    path: /etc/systemd/system/haclusterd-handover.service
    state: absent
  when: haclusterd_binary | length > 0

- name: Copy the systemd units
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "/etc/systemd/system/{{ item.dest }}"
    mode: "0644"
  loop:
    - { src: haclusterd.service, dest: haclusterd.service }
    - { src: haclusterd-handover@.service, dest: haclusterd-handover@.service }
    - { src: haclusterd-nginx.service, dest: haclusterd-nginx.service }
    - { src: nginx-wants-haclusterd.conf, dest: nginx.service.d/haclusterd.conf }
    - { src: nginx-wants-haclusterd.conf, dest: haproxy.service.d/haclusterd.conf }
    - { src: nginx-wants-haclusterd.conf, dest: openresty.service.d/haclusterd.conf }
    - { src: nginx-wants-haclusterd.conf, dest: angie.service.d/haclusterd.conf }
  when: haclusterd_binary | length > 0
