# Three replicas on one machine, and a client.
# The service `keys` creates the key ring, once.
#   docker compose -f packaging/compose.yaml build
#   docker compose -f packaging/compose.yaml run --rm rm0 init      (only the first time)
#   docker compose -f packaging/compose.yaml up --detach
#   docker compose -f packaging/compose.yaml run --rm client update put door open
#   docker compose -f packaging/compose.yaml run --rm client status
name: chinwag

x-replica: &replica
  image: chinwag
  build:
    context: ..
    dockerfile: packaging/Dockerfile
  restart: on-failure
  depends_on:
    keys: { condition: service_completed_successfully }
  stop_grace_period: 10s
  healthcheck:
    test: ["CMD", "/usr/libexec/chinwag/healthy.sh"]
    interval: 10s
    timeout: 3s
    retries: 3
    start_period: 5s

services:
  keys:
    image: chinwag
    entrypoint: ["sh", "-c", "[ -e /etc/chinwag-ring/ring ] || chinwag keygen /etc/chinwag-ring/ring"]
    volumes: ["ring:/etc/chinwag-ring"]
  rm0:
    <<: *replica
    environment:
      CHINWAG_ID: "0"
      CHINWAG_ADDRESS: rm0:4001
    ports: ["127.0.0.1:9464:9464"]
    volumes: ["./cluster.toml:/etc/chinwag/cluster.toml:ro", "ring:/etc/chinwag-ring:ro", "rm0:/var/lib/chinwag"]
  rm1:
    <<: *replica
    environment:
      CHINWAG_ID: "1"
      CHINWAG_ADDRESS: rm1:4001
    ports: ["127.0.0.1:9465:9464"]
    volumes: ["./cluster.toml:/etc/chinwag/cluster.toml:ro", "ring:/etc/chinwag-ring:ro", "rm1:/var/lib/chinwag"]
  rm2:
    <<: *replica
    environment:
      CHINWAG_ID: "2"
      CHINWAG_ADDRESS: rm2:4001
    ports: ["127.0.0.1:9466:9464"]
    volumes: ["./cluster.toml:/etc/chinwag/cluster.toml:ro", "ring:/etc/chinwag-ring:ro", "rm2:/var/lib/chinwag"]
  client:
    image: chinwag
    profiles: ["client"]
    entrypoint: ["chinwag"]
    volumes: ["./cluster.toml:/etc/chinwag/cluster.toml:ro", "ring:/etc/chinwag-ring:ro"]

volumes:
  ring:
  rm0:
  rm1:
  rm2:
