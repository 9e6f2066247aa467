#cloud-config
# The user data of all hosts. The image has haclusterd and nginx. See docs/guide/unattended.md.
write_files:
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

      mkdir -p "$(dirname "$TOKEN")"
      umask 077
      until
          # A host that has a token also boots while that store is down.
          { fetch_token >"$TOKEN.new" && mv "$TOKEN.new" "$TOKEN"; } || true
          [ -s "$TOKEN" ] && haclusterd join "$PEERS" --token-file "$TOKEN" --wait \
              --create-with "$HOSTS" --vip "$VIP" --nginx --forget-after "$FORGET_AFTER"
      do sleep 5; done

      systemctl start haclusterd
      # The state is only OK once the cluster has forgotten the host that this one replaces.
      haclusterd status --wait --timeout 15m
