# meta/argument_specs.yml describes each variable.
haclusterd_package: ""
haclusterd_binary: ""
haclusterd_name: "{{ inventory_hostname_short }}"
haclusterd_second_listen: ""
haclusterd_role: member
haclusterd_priority: 100
haclusterd_interface: ""
haclusterd_config: ""
haclusterd_files_hosts: []
haclusterd_files_paths: [/etc/nginx, /etc/letsencrypt]
haclusterd_files_ignore: []
haclusterd_files_test: []
haclusterd_files_reload: []
haclusterd_first: "{{ groups['haclusterd'] | first }}"
haclusterd_force_leave: false
haclusterd_safe_to_stop_retries: 30
