# Three nodes on one host. Build the image first: docker build -t kontiki .
#
#   export KONTIKI_REQUIREPASS=$(openssl rand -hex 16) KONTIKI_CLUSTER_SECRET=$(openssl rand -hex 16)
#   docker compose -f dist/compose.yaml up --wait
#   redis-cli -p 7001 -a "$KONTIKI_REQUIREPASS" SET greeting hello
#
# The slot map names node1:7161 to node3:7161. A Redis Cluster library outside the Compose network
# must map those to the ports 7161 to 7163 of 127.0.0.1.

name: kontiki

x-node: &node
  image: kontiki
  pull_policy: never
  restart: unless-stopped
  environment:
    KONTIKI_CLUSTER_SIZE: "3"
    KONTIKI_PEER_TEMPLATE: "node{id}:7101"
    KONTIKI_GROUPS: "3"
    KONTIKI_DIR: /var/lib/kontiki/data
    KONTIKI_LISTEN: "0.0.0.0:7001"
    KONTIKI_REQUIREPASS: "${KONTIKI_REQUIREPASS:?set it to the password for clients}"
    KONTIKI_CLUSTER_SECRET: "${KONTIKI_CLUSTER_SECRET:?set it to a long random text}"
  # A linearizable read, which succeeds only if the node can reach a majority.
  healthcheck:
    test: [CMD, kontiki, cluster, slots]
    interval: 5s
    timeout: 15s
    start_period: 30s

services:
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7161:7161", "127.0.0.1:7201:7201"]
    volumes: ["node1:/var/lib/kontiki"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7162:7161", "127.0.0.1:7202:7201"]
    volumes: ["node2:/var/lib/kontiki"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7163:7161", "127.0.0.1:7203:7201"]
    volumes: ["node3:/var/lib/kontiki"]

volumes:
  node1:
  node2:
  node3:
