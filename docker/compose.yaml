# Three nodes, Consul and a balancer on one machine:
#
#   docker compose -f docker/compose.yaml up --build --wait
#
# docker/README.md describes the published ports, the secrets and the profiles.
name: quorate

include:
  - elk/compose.yaml
  - monitoring/compose.yaml

# Docker's default is a log without a limit.
x-logging: &small-log
  driver: json-file
  options: { max-size: 10m, max-file: "2" }

# Only n1 builds the image: BuildKit can fail when several services export one tag at once.
x-node: &node
  image: quorate:0.7.0
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Longer than a node takes to finish its requests.
  stop_grace_period: 60s
  # Each request is a line. Docker keeps 200 MB of them, so that Filebeat can catch up.
  logging: &logging
    driver: json-file
    options: { max-size: 50m, max-file: "4" }
  depends_on:
    init: { condition: service_completed_successfully }
    consul: { condition: service_healthy }

x-published: &published
  QUORATE_PUBLISH: "${QUORATE_PUBLISH:-}"
  QUORATE_REDIS_PUBLISH: "${QUORATE_REDIS_PUBLISH:-}"

x-node-environment: &node-environment
  # Compose restarts the nodes when these change.
  <<: *published
  QUORATE_CLIENT: 0.0.0.0:8080
  QUORATE_ADMIN: 0.0.0.0:8081
  QUORATE_PEER: 0.0.0.0:8082
  QUORATE_REDIS: 0.0.0.0:6379
  # Clients need no token while the balancer is published on loopback only. Otherwise init.sh names
  # the tokens in this file.
  QUORATE_CONFIG: /secrets/quorate.toml
  QUORATE_CLIENT_WITHOUT_TOKENS: "true"
  QUORATE_REDIS_WITHOUT_TOKENS: "true"
  QUORATE_ALLOWED_HOSTS: "${QUORATE_ALLOWED_HOSTS:-}"
  QUORATE_CLUSTER_SECRET_FILE: /secrets/cluster.secret
  QUORATE_ADMIN_TOKEN_FILE: /secrets/admin.token
  # For `docker compose exec n1 quorate status`.
  QUORATE_TOKEN_FILE: /secrets/admin.token
  QUORATE_CLIENT_TOKEN_FILE: /secrets/client.token
  QUORATE_BOOTSTRAP_EXPECT: "3"
  QUORATE_DISCOVERY: consul
  QUORATE_REGISTER: "${QUORATE_REGISTER:-yes}"
  QUORATE_AUTO_COMMIT: "true"
  QUORATE_CONSUL: "${QUORATE_NET:-172.28.80}.10:8500"
  QUORATE_CONSUL_TOKEN_FILE: /secrets/consul.token

# For registrator, see docker/README.md.
x-node-labels: &node-labels
  SERVICE_8080_NAME: quorate
  SERVICE_8080_TAGS: production
  SERVICE_8080_CHECK_HTTP: /readyz
  SERVICE_8080_CHECK_INTERVAL: 1s
  SERVICE_8080_CHECK_TIMEOUT: 1s
  SERVICE_8081_IGNORE: "true"
  SERVICE_8082_IGNORE: "true"

services:
  init:
    image: hashicorp/consul:1.22.7
    user: "0:0"
    network_mode: none
    entrypoint: ["/bin/sh", "/init.sh", "secrets"]
    environment: *published
    volumes:
      - ./init.sh:/init.sh:ro
      - secrets:/secrets

  consul:
    image: hashicorp/consul:1.22.7
    restart: unless-stopped
    logging: *small-log
    entrypoint: ["/bin/sh", "/init.sh"]
    command:
      - agent
      - -node=quorate
      - -server
      - -bootstrap-expect=1
      - -bind={{ GetInterfaceIP "eth0" }}
      - -client=0.0.0.0
      - -hcl=dns_config { only_passing = true, enable_truncate = true }
    environment:
      # For `docker compose exec consul consul members`.
      CONSUL_HTTP_TOKEN_FILE: /secrets/consul.token
    depends_on:
      init: { condition: service_completed_successfully }
    networks:
      default: { ipv4_address: "${QUORATE_NET:-172.28.80}.10" }
    volumes:
      - ./init.sh:/init.sh:ro
      - secrets:/secrets:ro
      - consul:/consul/data
    labels:
      SERVICE_IGNORE: "true"
    healthcheck:
      # Consul has a leader, and lets the balancer list the nodes.
      test: ["CMD-SHELL", "wget -q -O - http://127.0.0.1:8500/v1/catalog/nodes | grep -q quorate"]
      interval: 1s
      timeout: 3s
      retries: 60

  n1:
    <<: *node
    build:
      context: ..
      dockerfile: docker/Dockerfile
    environment:
      <<: *node-environment
      QUORATE_NAME: n1
      QUORATE_ADVERTISE_CLIENT: "${QUORATE_NET:-172.28.80}.11:8080"
      QUORATE_ADVERTISE_ADMIN: "${QUORATE_NET:-172.28.80}.11:8081"
      QUORATE_ADVERTISE_PEER: "${QUORATE_NET:-172.28.80}.11:8082"
    labels:
      <<: *node-labels
      SERVICE_8080_PEER: "${QUORATE_NET:-172.28.80}.11:8082"
      SERVICE_8080_REDIS: "${QUORATE_NET:-172.28.80}.11:6379"
    networks:
      default: { ipv4_address: "${QUORATE_NET:-172.28.80}.11" }
    ports:
      # The admin listener. Every request needs the token.
      - "${QUORATE_PUBLISH:-127.0.0.1}:${QUORATE_ADMIN_PORT:-8081}:8081"
    volumes:
      - n1:/var/lib/quorate
      - secrets:/secrets:ro

  n2:
    <<: *node
    pull_policy: never
    environment:
      <<: *node-environment
      QUORATE_NAME: n2
      QUORATE_ADVERTISE_CLIENT: "${QUORATE_NET:-172.28.80}.12:8080"
      QUORATE_ADVERTISE_ADMIN: "${QUORATE_NET:-172.28.80}.12:8081"
      QUORATE_ADVERTISE_PEER: "${QUORATE_NET:-172.28.80}.12:8082"
    labels:
      <<: *node-labels
      SERVICE_8080_PEER: "${QUORATE_NET:-172.28.80}.12:8082"
      SERVICE_8080_REDIS: "${QUORATE_NET:-172.28.80}.12:6379"
    networks:
      default: { ipv4_address: "${QUORATE_NET:-172.28.80}.12" }
    volumes:
      - n2:/var/lib/quorate
      - secrets:/secrets:ro

  n3:
    <<: *node
    pull_policy: never
    environment:
      <<: *node-environment
      QUORATE_NAME: n3
      QUORATE_ADVERTISE_CLIENT: "${QUORATE_NET:-172.28.80}.13:8080"
      QUORATE_ADVERTISE_ADMIN: "${QUORATE_NET:-172.28.80}.13:8081"
      QUORATE_ADVERTISE_PEER: "${QUORATE_NET:-172.28.80}.13:8082"
    labels:
      <<: *node-labels
      SERVICE_8080_PEER: "${QUORATE_NET:-172.28.80}.13:8082"
      SERVICE_8080_REDIS: "${QUORATE_NET:-172.28.80}.13:6379"
    networks:
      default: { ipv4_address: "${QUORATE_NET:-172.28.80}.13" }
    volumes:
      - n3:/var/lib/quorate
      - secrets:/secrets:ro

  lb:
    image: quorate-lb:0.7.0
    build: ./lb
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # Longer than nginx takes to finish its requests.
    stop_grace_period: 40s
    logging: *logging
    depends_on:
      consul: { condition: service_healthy }
      # The nodes must require tokens before a port is published.
      n1: { condition: service_started }
      n2: { condition: service_started }
      n3: { condition: service_started }
    environment:
      LB_LOG_KEYS: "${LB_LOG_KEYS:-}"
      LB_DISCOVERY: "${LB_DISCOVERY:-consul-template}"
      LB_REDIS_LISTEN: "6379"
      CONSUL_HTTP_ADDR: "${QUORATE_NET:-172.28.80}.10:8500"
      CONSUL_DNS: "${QUORATE_NET:-172.28.80}.10:8600"
    networks:
      default: { ipv4_address: "${QUORATE_NET:-172.28.80}.20" }
    ports:
      - "${QUORATE_PUBLISH:-127.0.0.1}:${QUORATE_PORT:-8080}:8080"
      # Not 6379, which a Redis here may have.
      - "${QUORATE_REDIS_PUBLISH:-127.0.0.1}:${QUORATE_REDIS_PORT:-8083}:6379"
    # Keeps the last known nodes for a start without Consul.
    volumes:
      - lb:/run/quorate-lb
    labels:
      SERVICE_IGNORE: "true"

  # Registers the nodes. Set QUORATE_REGISTER=no, so that they do not register themselves. Access to
  # Docker's socket gives root access to the machine.
  registrator:
    profiles: [registrator]
    image: fayrus/registrator:v9.2.0
    restart: unless-stopped
    logging: *small-log
    command:
      - -internal
      - -cleanup
      - -resync=30
      - -retry-attempts=-1
      - "consul://${QUORATE_NET:-172.28.80}.10:8500"
    # Only root and the nodes can read the token.
    user: "0:0"
    environment:
      CONSUL_HTTP_TOKEN_FILE: /secrets/consul.token
    depends_on:
      consul: { condition: service_healthy }
    volumes:
      - secrets:/secrets:ro
      - /var/run/docker.sock:/tmp/docker.sock:ro
    labels:
      SERVICE_IGNORE: "true"

networks:
  default:
    ipam:
      config:
        - subnet: "${QUORATE_NET:-172.28.80}.0/24"

volumes:
  secrets:
  consul:
  n1:
  n2:
  n3:
  lb:
