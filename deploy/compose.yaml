# Three nodes on one machine, without TLS. The SQL ports are 5432 to 5434, and the metrics ports are 8432 to 8434.
# Logging in to the console requires --certs here, because connections through a published port are not loopback.
#   PASSWORD=... CLUSTER_KEY=$(openssl rand -hex 32) docker compose -f deploy/compose.yaml up
name: shardforge

x-node: &node
  image: shardforge
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  command:
    - start
    - --join=node1,node2,node3
    - --password-file=/run/secrets/password
    - --cluster-key-file=/run/secrets/cluster-key
  secrets: [password, cluster-key]
  restart: unless-stopped
  stop_grace_period: 30s

services:
  node1:
    <<: *node
    ports: ["127.0.0.1:5432:5432", "127.0.0.1:8432:8432"]
    volumes: ["node1:/var/lib/shardforge"]
  node2:
    <<: *node
    ports: ["127.0.0.1:5433:5432", "127.0.0.1:8433:8432"]
    volumes: ["node2:/var/lib/shardforge"]
  node3:
    <<: *node
    ports: ["127.0.0.1:5434:5432", "127.0.0.1:8434:8432"]
    volumes: ["node3:/var/lib/shardforge"]

secrets:
  password:
    environment: PASSWORD
  cluster-key:
    environment: CLUSTER_KEY

volumes:
  node1:
  node2:
  node3:
