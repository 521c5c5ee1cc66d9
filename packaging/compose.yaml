# Three members and a read replica on one machine. docs/operate/containers.md has the commands that create the volumes,
# the keys and the cluster. After that, start it with `docker compose up --wait`.
name: chinwag

x-config: &config ./cluster.toml:/etc/chinwag/cluster.toml:ro
x-tokens: &tokens tokens:/etc/chinwag-tokens:ro

x-image: &image
  image: chinwag
  # An image of this name in a registry would be a stranger's.
  pull_policy: never

x-replica: &replica
  <<: *image
  restart: unless-stopped
  stop_grace_period: 10s
  read_only: true
  cap_drop: [ALL]
  mem_reservation: 256m
  mem_limit: 1g
  healthcheck:
    test: ["CMD", "/usr/libexec/chinwag/healthy.sh"]
    interval: 5s
    timeout: 3s
    # A member is healthy only once it has caught up, which can take long.
    start_period: 1h

services:
  paris:
    <<: *replica
    build: { context: .., dockerfile: packaging/Dockerfile }
    environment: { CHINWAG_ADDRESS: "paris:4001" }
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9464:9464"]
    volumes: [*config, *tokens, "paris-key:/etc/chinwag-keys:ro", "paris:/var/lib/chinwag"]
  ohio:
    <<: *replica
    environment: { CHINWAG_ADDRESS: "ohio:4001" }
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:9465:9464"]
    volumes: [*config, *tokens, "ohio-key:/etc/chinwag-keys:ro", "ohio:/var/lib/chinwag"]
  tokyo:
    <<: *replica
    environment: { CHINWAG_ADDRESS: "tokyo:4001" }
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:9466:9464"]
    volumes: [*config, *tokens, "tokyo-key:/etc/chinwag-keys:ro", "tokyo:/var/lib/chinwag"]
  # Its key makes this one a read replica.
  edge:
    <<: *replica
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:9467:9464"]
    volumes: [*config, *tokens, "edge-key:/etc/chinwag-keys:ro", "edge:/var/lib/chinwag"]

  # Keeps the volume of the operator's ring in use, because `docker volume prune` could otherwise delete it.
  ring:
    <<: *image
    entrypoint: sleep infinity
    restart: unless-stopped
    stop_signal: SIGKILL
    network_mode: none
    cap_drop: [ALL]
    volumes: ["operator:/var/lib/chinwag:ro"]

  # Only these two services use the operator's ring, and they run only with `docker compose run`.
  keys:
    <<: *image
    profiles: [operator]
    entrypoint: /usr/libexec/chinwag/keys.sh
    # New volumes belong to root.
    user: root
    network_mode: none
    volumes:
      - operator:/var/lib/chinwag
      - tokens:/etc/chinwag-tokens
      - paris-key:/keys/member/paris
      - ohio-key:/keys/member/ohio
      - tokyo-key:/keys/member/tokyo
      - edge-key:/keys/read-replica/edge
  operator:
    <<: *image
    profiles: [operator]
    entrypoint: env
    command: bash
    environment: { CHINWAG_KEYS: /var/lib/chinwag/ring }
    # Its output can be a backup or a secret.
    logging: { driver: none }
    volumes: [*config, "operator:/var/lib/chinwag", "tokens:/etc/chinwag-tokens"]

# The volumes are external, so that `docker compose down --volumes` cannot delete them.
volumes:
  operator: { external: true, name: "${COMPOSE_PROJECT_NAME}_operator" }
  tokens: { external: true, name: "${COMPOSE_PROJECT_NAME}_tokens" }
  paris: { external: true, name: "${COMPOSE_PROJECT_NAME}_paris" }
  paris-key: { external: true, name: "${COMPOSE_PROJECT_NAME}_paris-key" }
  ohio: { external: true, name: "${COMPOSE_PROJECT_NAME}_ohio" }
  ohio-key: { external: true, name: "${COMPOSE_PROJECT_NAME}_ohio-key" }
  tokyo: { external: true, name: "${COMPOSE_PROJECT_NAME}_tokyo" }
  tokyo-key: { external: true, name: "${COMPOSE_PROJECT_NAME}_tokyo-key" }
  edge: { external: true, name: "${COMPOSE_PROJECT_NAME}_edge" }
  edge-key: { external: true, name: "${COMPOSE_PROJECT_NAME}_edge-key" }
