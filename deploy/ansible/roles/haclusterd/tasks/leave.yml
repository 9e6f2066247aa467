- name: Hand over the VIPs and leave the cluster
  ansible.builtin.command:
    cmd: haclusterd leave --yes
    removes: /var/lib/haclusterd/identity.pem

- name: Stop the daemon
  ansible.builtin.systemd_service:
    name: haclusterd
    state: stopped
    enabled: false
