# Three nodes; see docs/containers.md. Put CLUSTER_SECRET and PASSWORD into a file named .env here.
# The host reaches only port 6379 of each node. Other services have these:
#
#   port    for
#   6380    any library with one address, including StackExchange.Redis
#   26379   Sentinel clients, with the master name mymaster; this port needs no password
#   6381    Redis Cluster clients, including valkey-glide
#   6379    `quorate`, and most libraries in any of these modes
name: quorate

x-node: &node
  build: ..
  command: [serve, --listen, "0.0.0.0:6379", --http, "0.0.0.0:9121"]
  environment:
    QUORATE_LISTEN_STANDALONE: "6380"
    QUORATE_LISTEN_CLUSTER: "6381"
    QUORATE_LISTEN_SENTINEL: "26379"
    QUORATE_MEMBERS: quorate-1,quorate-2,quorate-3
    QUORATE_CLUSTER_SECRET: ${CLUSTER_SECRET:?set it to the output of openssl rand -hex 16}
    QUORATE_REQUIREPASS: ${PASSWORD:?set the password for clients}
    # For `docker compose exec`.
    QUORATE_PASSWORD: ${PASSWORD}
  # Without `init`, the node is process 1, so after its removal it waits instead of being restarted.
  restart: unless-stopped
  stop_grace_period: 1m
  mem_limit: 2g
  healthcheck:
    # Passes once this node votes, so that another may stop. The image has no HTTP client.
    test:
      - CMD
      - bash
      - -c
      - >-
        exec 3<>/dev/tcp/127.0.0.1/9121
        && printf 'GET /health/ready HTTP/1.0\r\n\r\n' >&3
        && head -n 1 <&3 | grep -q ' 200 '
    interval: 10s
    start_period: 2m

services:
  quorate-1:
    <<: *node
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data-1:/data"]
  quorate-2:
    <<: *node
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["data-2:/data"]
  quorate-3:
    <<: *node
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:
