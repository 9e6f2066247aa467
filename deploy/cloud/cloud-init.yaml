#cloud-config
# The user data of all hosts. The image has haclusterd and nginx. See docs/guide/unattended.md.
bootcmd:
  # Runs before the daemon starts. An image that was made from a member has that member's key, which no second host may use.
  # Such a clone never creates a cluster, because the old one may still exist. If it has the lowest address, no other host creates one
  # either. To allow a new cluster, delete /etc/haclusterd/never-create and reboot.
  - |
      (
      set -eu
      DIR=/etc/haclusterd
      present=${INSTANCE_ID:-}
      # cloud-init uses this ID if it finds no data source.
      [ -n "$present" ] && [ "$present" != iid-datasource-none ] || exit 0
      recorded=$(cat "$DIR/instance-id" 2>/dev/null) || recorded=
      [ "$recorded" != "$present" ] || exit 0

      mkdir -p "$DIR"
      if [ -n "$recorded" ]; then
          touch "$DIR/never-create"
          # With a running daemon, `reset` would take the original out of its cluster.
          systemctl stop haclusterd
          haclusterd reset --yes
      fi
      echo "$present" >"$DIR/instance-id.new"
      mv "$DIR/instance-id.new" "$DIR/instance-id"
      )
runcmd:
  # systemd has read the units before cloud-init writes their drop-ins.
  - systemctl daemon-reload
write_files:
  # At shutdown, the proxy keeps serving for 10 s while the cloud moves the address. See docs/guide/cloud.md.
  - path: /etc/systemd/system/haclusterd-handover@.service.d/wait-for-cloud.conf
    content: |
      [Service]
      ExecStopPost=-/bin/sh -c '[ "$$(systemctl is-system-running)" != stopping ] || sleep 10'
  - path: /var/lib/cloud/scripts/per-boot/haclusterd
    permissions: "0755"
    content: |
      #!/bin/sh
      set -eu
      PEERS=lb.example.internal
      HOSTS=3
      VIP=10.0.0.100/24
      FORGET_AFTER=10m
      TOKEN=/etc/haclusterd/token

      # Every process can read the user data, so the token comes from the cloud's store for secrets.
      fetch_token() {
          aws secretsmanager get-secret-value --secret-id haclusterd --query SecretString --output text
      }

      # A copy of a member has had a cluster, so it must not create a second one.
      set --
      [ ! -e /etc/haclusterd/never-create ] || set -- --never-create

      mkdir -p "$(dirname "$TOKEN")"
      umask 077
      until
          # A host that has a token also boots while that store is down.
          { fetch_token >"$TOKEN.new" && mv "$TOKEN.new" "$TOKEN"; } || true
          [ -s "$TOKEN" ] && haclusterd join "$PEERS" --token-file "$TOKEN" --wait \
              --create-with "$HOSTS" --vip "$VIP" --nginx --forget-after "$FORGET_AFTER" "$@"
      do sleep 5; done

      systemctl start haclusterd
      haclusterd status --wait-ready --timeout 5m
