# Exit code 2 means that a VIP would have no owner. `leave` itself reports a daemon that does not answer.
- name: Check that the cluster can spare this node
  ansible.builtin.command:
    argv: [haclusterd, simulate, --down, "{{ haclusterd_name }}"]
    removes: /var/lib/haclusterd/identity.pem
  register: haclusterd_forecast
  changed_when: false
  failed_when: haclusterd_forecast.rc in [1, 2] and not haclusterd_force_leave | bool

- name: Hand over the VIPs and leave the cluster
  ansible.builtin.command:
    cmd: haclusterd leave --yes
    removes: /var/lib/haclusterd/identity.pem

- name: Stop the daemon
  ansible.builtin.systemd_service:
    name: haclusterd
    state: stopped
    enabled: false
