# Two nodes with nginx and a witness, each on a host of its own: docs/guide/container.md.
#
# The same file on each host, beside it a file `.env`:
#
#     VIP=10.0.0.100/24
#     LB1=10.0.0.11
#     SERVERS=server 10.0.0.21:80; server 10.0.0.22:80;
#
# Then `docker-compose up -d lb1` on the first host, `… lb2` on the second, `… wit1` on the third.
#
# To try all three on one machine, create a network:
#
#     docker network create --subnet 10.99.0.0/24 --ip-range 10.99.0.128/25 lb
#
# Set NETWORK=lb, VIP=10.99.0.100/24 and LB1=10.99.0.129 in `.env`. Start lb1 first, so that it gets that address.

x-node: &node
  image: ${IMAGE:-haclusterd-nginx}
  network_mode: ${NETWORK:-host}
  cap_add: [NET_ADMIN, NET_RAW, SYS_NICE, IPC_LOCK]
  restart: unless-stopped

services:
  lb1:
    <<: *node
    volumes: [lb1:/var/lib/haclusterd, tokens:/tokens]
    environment:
      HACLUSTERD_NAME: lb1
      HACLUSTERD_INTERFACE: ${INTERFACE:-eth0}
      HACLUSTERD_PRIORITY: 150
      HACLUSTERD_VIP: ${VIP}
      HACLUSTERD_INVITE: lb2 wit1:witness
      SERVERS: ${SERVERS}

  lb2:
    <<: *node
    volumes: [lb2:/var/lib/haclusterd, tokens:/tokens]
    environment:
      HACLUSTERD_NAME: lb2
      HACLUSTERD_INTERFACE: ${INTERFACE:-eth0}
      HACLUSTERD_PRIORITY: 100
      HACLUSTERD_VIP: ${VIP}
      HACLUSTERD_JOIN: ${LB1}
      SERVERS: ${SERVERS}

  wit1:
    <<: *node
    volumes: [wit1:/var/lib/haclusterd, tokens:/tokens]
    environment:
      HACLUSTERD_NAME: wit1
      HACLUSTERD_INTERFACE: ${INTERFACE:-eth0}
      HACLUSTERD_ROLE: witness
      HACLUSTERD_JOIN: ${LB1}

volumes:
  lb1:
  lb2:
  wit1:
  tokens:
