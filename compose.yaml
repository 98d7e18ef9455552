# Five nodes on one machine, each with a volume of its own.
#
#   docker build -t stator .
#   export STATOR_SECRET=$(docker run --rm stator secret)
#   docker compose up -d
#   docker compose exec n1 stator cluster plan
#   docker compose exec n1 stator cluster commit --version 2
#   docker compose exec n1 stator verify
#   export STATOR_TOKEN=$(docker compose exec -T n1 stator user add me --token --grant 'all:*' --grant cluster)
#   curl -H "Authorization: Bearer $STATOR_TOKEN" -X PUT -d milk http://127.0.0.1:7411/v1/kv/carts/ann
#   REDISCLI_AUTH=$STATOR_TOKEN redis-cli -p 7422 set greeting hello
#
# Node k answers HTTP at 127.0.0.1:74k1 and Redis clients at 74k2, as in `stator demo`, but serves only users.
# n1 founds the cluster, and only if all others are there and know of none: should its volume be lost,
# it starts with the same flags, finds the cluster, and asks for its partitions.
# For TLS, add packaging/compose.tls.yaml.

x-node: &node
  image: stator
  build: .
  restart: unless-stopped
  # Requests in flight are finished first.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    STATOR_SECRET: ${STATOR_SECRET:?make one with docker run --rm stator secret}
  healthcheck:
    # Fails as long as the node knows no ring. The image has no shell and no curl. It signs in with the secret.
    test: ["CMD", "/usr/local/bin/stator", "locate", "default", "health"]
    interval: 10s
    timeout: 5s
    # A damaged store is salvaged before the first answer.
    start_period: 10m

services:
  n1:
    <<: *node
    command: [serve, --name, n1, --advertise, n1, --init, --join, "n2:7410,n3:7410,n4:7410,n5:7410"]
    ports: ["127.0.0.1:7411:7411", "127.0.0.1:7412:7412"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: [serve, --name, n2, --advertise, n2, --join, "n1:7410,n3:7410,n4:7410,n5:7410"]
    ports: ["127.0.0.1:7421:7411", "127.0.0.1:7422:7412"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: [serve, --name, n3, --advertise, n3, --join, "n1:7410,n2:7410,n4:7410,n5:7410"]
    ports: ["127.0.0.1:7431:7411", "127.0.0.1:7432:7412"]
    volumes: ["n3:/data"]
  n4:
    <<: *node
    command: [serve, --name, n4, --advertise, n4, --join, "n1:7410,n2:7410,n3:7410,n5:7410"]
    ports: ["127.0.0.1:7441:7411", "127.0.0.1:7442:7412"]
    volumes: ["n4:/data"]
  n5:
    <<: *node
    command: [serve, --name, n5, --advertise, n5, --join, "n1:7410,n2:7410,n3:7410,n4:7410"]
    ports: ["127.0.0.1:7451:7411", "127.0.0.1:7452:7412"]
    volumes: ["n5:/data"]

volumes:
  n1:
  n2:
  n3:
  n4:
  n5:
