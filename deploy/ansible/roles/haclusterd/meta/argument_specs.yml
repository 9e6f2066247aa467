argument_specs:
  main:
    short_description: Adds a host to a haclusterd cluster, configures and upgrades it
    options:
      haclusterd_package:
        description: A package name, or a .deb on the Ansible controller
      haclusterd_binary:
        description: The program on the Ansible controller, instead of a package
      haclusterd_listen:
        description: The node's own address, `IP[:PORT]`. Set it in the inventory, because other nodes need it too
        required: true
      haclusterd_second_listen:
        description: The node's address on a second network, `IP[:PORT]`. Nodes then talk over both networks
      haclusterd_name:
        description: The node's name, 1 to 63 of a-z, 0-9 and -. Cannot be changed later
      haclusterd_role:
        description: A witness votes, but never owns a VIP
        choices: [member, witness]
      haclusterd_priority:
        description: 1 to 254; the highest owns the VIPs
        type: int
      haclusterd_interface:
        description: The interface for VIPs that name none
      haclusterd_config:
        description: The configuration without the table `[node]`
      haclusterd_files_hosts:
        description: The hosts of the inventory that share a service's files, and so trust each other
        type: list
        elements: str
      haclusterd_files_paths:
        description: The directories that they share
        type: list
        elements: str
      haclusterd_files_ignore:
        description: Patterns of the files that belong to each host, and are neither sent nor compared. Empty it before a rollback to 0.7.0
        type: list
        elements: str
      haclusterd_files_test:
        description: The command that tests the shared files, as a list of words. Empty it before a rollback to 0.7.0
        type: list
        elements: str
      haclusterd_files_reload:
        description: The command that makes the service load them. Set both commands or neither. Empty it before a rollback to 0.7.0
        type: list
        elements: str
      haclusterd_first:
        description: The host that creates the cluster
      haclusterd_force_leave:
        description: Lets a node leave although a VIP would then have no owner
        type: bool
      haclusterd_safe_to_stop_retries:
        description: How often a node asks again for `safe_to_stop` before its restart, with pauses of one second
        type: int
