# One host of several: a node, a Consul agent and a balancer on the host's own network. Use the same
# file and the same .env on every host, in the order of docker/README.md.
#
#   docker compose -f docker/host.yaml up --build --detach --wait
name: quorate-host

include:
  - elk/shipper.yaml

services:
  init:
    image: hashicorp/consul:1.22.7
    user: "0:0"
    network_mode: host
    entrypoint: ["/bin/sh", "/init.sh", "host"]
    environment: &init-environment
      CONSUL_SERVERS: "${CONSUL_SERVERS:?copy .env.example to .env and name the first hosts there}"
      QUORATE_ADDRESS: "${QUORATE_ADDRESS:-}"
      QUORATE_NAME: "${QUORATE_NAME:-}"
      QUORATE_ADMIN_LISTEN: "${QUORATE_ADMIN_LISTEN:-127.0.0.1}"
      QUORATE_CLIENT_WITHOUT_TOKENS: "${QUORATE_CLIENT_WITHOUT_TOKENS:-}"
    volumes:
      - ./init.sh:/init.sh:ro
      - ./secrets:/secrets
      - consul-config:/consul-config
      - node-config:/node-config

  consul:
    image: hashicorp/consul:1.22.7
    restart: unless-stopped
    logging:
      driver: json-file
      options: { max-size: 10m, max-file: "2" }
    network_mode: host
    # Writes the configuration again at each start, because the address of the host may have changed.
    entrypoint: ["/bin/sh", "/init.sh", "consul"]
    environment:
      <<: *init-environment
      # For `docker compose exec consul consul leave`.
      CONSUL_HTTP_TOKEN_FILE: /secrets/consul.token
    depends_on:
      init: { condition: service_completed_successfully }
    volumes:
      - ./init.sh:/init.sh:ro
      - ./secrets:/secrets
      - consul-config:/consul-config
      - node-config:/node-config
      - consul:/consul/data
    healthcheck:
      # Does not ask for a leader: the first of three hosts has none until the others run.
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8500/"]
      interval: 1s
      timeout: 3s
      retries: 60

  node:
    image: quorate:0.7.0
    build:
      context: ..
      dockerfile: docker/Dockerfile
    restart: unless-stopped
    network_mode: host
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
    environment:
      QUORATE_CONFIG: /node-config/quorate.toml
      QUORATE_CLIENT: 0.0.0.0:8080
      QUORATE_ADMIN: "${QUORATE_ADMIN_LISTEN:-127.0.0.1}:8081"
      # The node refuses this without client tokens.
      QUORATE_REDIS: "${QUORATE_LB_REDIS_PORT:+0.0.0.0:8083}"
      QUORATE_ZONE: "${QUORATE_ZONE:-default}"
      QUORATE_DISCOVERY: consul
      # Whether the node of a new host becomes a member without an operator's commit.
      QUORATE_AUTO_COMMIT: "${QUORATE_AUTO_COMMIT:-true}"
      QUORATE_CLUSTER_SECRET_FILE: /secrets/cluster.secret
      QUORATE_ADMIN_TOKEN_FILE: /secrets/admin.token
      QUORATE_CONSUL_TOKEN_FILE: /secrets/consul.token
      # Unless this is true, init.sh names the client tokens in the node's configuration.
      QUORATE_CLIENT_WITHOUT_TOKENS: "${QUORATE_CLIENT_WITHOUT_TOKENS:-}"
      QUORATE_ALLOWED_HOSTS: "${QUORATE_ALLOWED_HOSTS:-}"
      QUORATE_TLS_CERT: "${QUORATE_TLS_NAME:+/secrets/cert.pem}"
      QUORATE_TLS_KEY: "${QUORATE_TLS_NAME:+/secrets/key.pem}"
      # For `docker compose exec node quorate status`.
      QUORATE_TOKEN_FILE: /secrets/admin.token
      QUORATE_CLIENT_TOKEN_FILE: /secrets/client.token
    volumes:
      - node-config:/node-config:ro
      - ./secrets:/secrets:ro
      - node:/var/lib/quorate

  lb:
    image: quorate-lb:0.7.0
    build: ./lb
    restart: unless-stopped
    network_mode: host
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # Longer than nginx takes to finish its requests.
    stop_grace_period: 40s
    logging: *logging
    depends_on:
      consul: { condition: service_healthy }
    environment:
      LB_LISTEN: "${QUORATE_LB_PORT:-8000}"
      LB_REDIS_LISTEN: "${QUORATE_LB_REDIS_PORT:-}"
      LB_REDIS_NODES_PORT: "8083"
      LB_DISCOVERY: "${LB_DISCOVERY:-consul-template}"
      CONSUL_DNS: "${CONSUL_DNS:-127.0.0.1:8600}"
      LB_CONNECT_TIME: "${LB_CONNECT_TIME:-500}"
      LB_LOG_KEYS: "${LB_LOG_KEYS:-}"
      LB_TLS_CERT: "${QUORATE_TLS_NAME:+/secrets/cert.pem}"
      LB_TLS_KEY: "${QUORATE_TLS_NAME:+/secrets/key.pem}"
      LB_NODES_CA: "${QUORATE_TLS_NAME:+/secrets/ca.pem}"
      LB_NODES_NAME: "${QUORATE_TLS_NAME:-}"
    # Keeps the last known nodes for a start without Consul.
    volumes:
      - ./secrets:/secrets:ro
      - lb:/run/quorate-lb

volumes:
  consul:
  consul-config:
  lb:
  node:
  node-config:
