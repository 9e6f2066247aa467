# Alerts for Prometheus. Scrape every node under the job name "haclusterd": docs/guide/monitoring.md.
# Several clusters can share one job. To see a cluster's name in its alerts, give all its targets one label, such as `cluster: staging`.
groups:
  - name: haclusterd
    rules:
      # One series per node, with the ID of its cluster: the names of VIPs and members are only unique within a cluster.
      # Most alerts need this rule, so if you copy single alerts, copy it too.
      # If a target has its own label "cluster", Prometheus renames that of the metric to "exported_cluster".
      # The last line keeps the alerts working if haclusterd_build_info is dropped.
      - record: instance:haclusterd_cluster:info
        expr: |
          topk by (job, instance) (1, group by (job, instance, cluster_id) (
            label_replace(label_replace(haclusterd_build_info, "cluster_id", "$1", "cluster", "(.+)"), "cluster_id", "$1", "exported_cluster", "(.+)")
          ))
          or on (job, instance) group by (job, instance) ({__name__=~"haclusterd_(vip|member)_.+"})
      # The verdict of `haclusterd status`. A node that is cut off or removed reports the worst, so the best report counts.
      - alert: HaclusterdVipNotServed
        expr: max by (cluster, cluster_id, vip) (haclusterd_vip_served * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Clients cannot use the VIP {{ $labels.vip }}"
          description: "Run `haclusterd status` on any node. It names the cause, such as a service that is dead on all nodes."
      # The wait leaves time to reboot a host in standby.
      - alert: HaclusterdDegraded
        expr: min by (cluster, cluster_id) (haclusterd_health * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has not been OK for 30 minutes"
          description: "A backup may be unable to take over. Run `haclusterd status` on any node. It names each problem and its fix."
      - alert: HaclusterdVipUnowned
        expr: max by (cluster, cluster_id, vip) (haclusterd_vip_has_owner * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 0
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The VIP {{ $labels.vip }} has no owner"
          description: "Run `haclusterd status` on any node. It says whether no node is healthy or has the VIP's role, or too few voters are in contact."
      - alert: HaclusterdVipTwoOwners
        expr: |
          sum by (cluster, cluster_id, vip) (haclusterd_vip_owned_here * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) > 1
          or max by (cluster, cluster_id, vip) (haclusterd_vip_conflict * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 1
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "Two hosts answer for the VIP {{ $labels.vip }}"
          description: "`haclusterd status` shows the other host or its MAC address. Remove the VIP there. If there are only two voters, repair the network between them."
      - alert: HaclusterdVipUnreachable
        expr: max by (cluster, cluster_id, vip) (haclusterd_vip_unreachable * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Other nodes cannot connect to the VIP {{ $labels.vip }}"
          description: "`haclusterd status` shows which nodes. Check the firewall and the VLAN of the VIP's owner."
      - alert: HaclusterdMemberDown
        expr: max by (cluster, cluster_id, member) (haclusterd_member_alive * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "No node receives adverts from {{ $labels.member }}"
          description: "Repair or start that host. If it is lost for good, run `haclusterd remove {{ $labels.member }}` on another node."
      - alert: HaclusterdQuorumAtRisk
        expr: haclusterd_voters_in_contact < haclusterd_voters and haclusterd_voters_in_contact <= haclusterd_voters_needed
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost contact with voters"
          description: "If another voter fails, VIPs can lose their owner. Repair the missing voters, or add others with `haclusterd voter add`."
      # A node that only lacks the role of a VIP, such as a database's replica, counts as healthy.
      - alert: HaclusterdUnhealthy
        expr: max by (cluster, cluster_id, member) (haclusterd_member_healthy * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "A check of {{ $labels.member }} has failed, or nginx there is overloaded"
          description: "Run `haclusterd members -o wide` to see which check, and why."
      - alert: HaclusterdFlapping
        expr: changes(haclusterd_vip_term[15m]) > 4
        labels: { severity: warning }
        annotations:
          summary: "The VIP {{ $labels.vip }} keeps moving between nodes"
          description: "Run `haclusterd events` on its owners to see the reason for each move."
      - alert: HaclusterdLate
        expr: haclusterd_core_late_seconds{quantile="0.999"} > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs haclusterd's timers late"
          description: "Long delays cause a failover. Reduce the load of the host. If node.realtime is false or the daemon lacks CAP_SYS_NICE, change that first."
      - alert: HaclusterdConfigDiffers
        expr: max by (cluster, cluster_id, member) (haclusterd_member_config_differs * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} has different VIPs or timers than other nodes"
          description: "Run `haclusterd status`. Its warning says what to do."
      - alert: HaclusterdSitesLacking
        expr: max by (cluster, cluster_id, member) (haclusterd_member_sites_lacking * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} would not serve all sites"
          description: "Run `haclusterd sites`. Copy the missing files to that host, and reload its nginx."
      - alert: HaclusterdBehind
        expr: max by (cluster, cluster_id, member) (haclusterd_member_behind * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} has an old configuration of nginx"
          description: "Run `haclusterd sites`. Copy the files from the host that is ahead, and reload nginx."
      - alert: HaclusterdCertificateExpires
        expr: min by (cluster, cluster_id, member) (haclusterd_member_certificate_expiry_seconds * on (job, instance) group_left (cluster_id) instance:haclusterd_cluster:info) - time() < 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A certificate on {{ $labels.member }} has less than a day left"
          description: "Run `haclusterd sites`. Renew it, and reload nginx. Add an abandoned site to host_sites."
      - alert: HaclusterdNoFence
        expr: haclusterd_fence == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no fence"
          description: "If its daemon is killed, the host can keep answering for a VIP for about a second after another node has taken over. `haclusterd doctor` says what the kernel lacks."
      - alert: HaclusterdDown
        expr: up{job="haclusterd"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "haclusterd on {{ $labels.instance }} does not answer"
          description: "Run `systemctl status haclusterd` and `journalctl -u haclusterd` there."
