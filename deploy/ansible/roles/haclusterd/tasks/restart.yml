# If this fails, the play ends and the old daemon keeps running. After a rollback, the program may not have `--daemon`.
- name: Check that the installed program can start with the files of the daemon
  ansible.builtin.shell: |
    pid=$(systemctl show --value -p MainPID haclusterd)
    case $(haclusterd check --help) in
      *--daemon*) [ "$pid" = 0 ] || exec haclusterd check --daemon "$pid" ;;
    esac
    haclusterd check
  changed_when: false

- name: Wait until the cluster can spare this node
  ansible.builtin.include_tasks: spare.yml
  when: not ansible_check_mode

- name: Restart the daemon without moving its VIPs
  ansible.builtin.systemd_service:
    name: haclusterd
    state: restarted

- name: Wait until the cluster is healthy again
  ansible.builtin.include_tasks: wait.yml
