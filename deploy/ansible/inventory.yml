# An example: two hosts with nginx, and a witness.
haclusterd:
  hosts:
    lb1: # The first host creates the cluster.
      ansible_host: 10.0.0.11
      haclusterd_priority: 150
    lb2:
      ansible_host: 10.0.0.12
    wit1:
      ansible_host: 10.0.0.13
      haclusterd_role: witness
  vars:
    haclusterd_package: haclusterd # A package name or a local .deb. Or set haclusterd_binary to a local program.
    haclusterd_listen: "{{ ansible_host }}"
    haclusterd_interface: eth0
    # The configuration without [node]: docs/reference/keys.md.
    haclusterd_config: |
      [[vip]]
      name = "web"
      addresses = ["10.0.0.100/24"]

      {% if haclusterd_role != "witness" %}
      [[check]]
      kind = "nginx"
      pid_file = "/run/nginx.pid"
      url = "http://127.0.0.1/"
      {% endif %}
