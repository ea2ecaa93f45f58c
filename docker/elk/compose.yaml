# The profile `elk`: filebeat → logstash → elasticsearch ← kibana. It takes about 4 GiB.
#
#   docker compose -f docker/compose.yaml --profile elk up --build --wait
#
# On a log host without nodes, use this file itself; see docs/operations-logs.md.
#
# Passwords are made at the first start, and kept in a volume. For a machine of your own,
# ELK_SECURITY=false starts the same without any; choose before the first start.
include:
  - shipper.yaml

# Docker's default is a log without a limit.
x-logging: &small-log
  driver: json-file
  options: { max-size: 10m, max-file: "2" }

x-files: &files
  SECRETS: /secrets
  FILES: /elk
  ELK_SECURITY: ${ELK_SECURITY:-true}
  ELASTICSEARCH_URL: http://elasticsearch:9200
  KIBANA_URL: http://kibana:5601

x-init: &init
  profiles: [elk]
  image: docker.elastic.co/elasticsearch/elasticsearch:${ELASTIC_VERSION:-8.19.21}
  # Reads the passwords, which are Elasticsearch's own.
  user: "0:0"
  restart: on-failure:10
  environment: *files
  volumes:
    - .:/elk:ro
    - elk-secrets:/secrets:ro

services:
  elk-passwords:
    <<: *init
    network_mode: none
    entrypoint: ["/bin/sh", "/elk/init.sh", "passwords"]
    volumes:
      - .:/elk:ro
      - elk-secrets:/secrets

  elasticsearch:
    profiles: [elk]
    image: docker.elastic.co/elasticsearch/elasticsearch:${ELASTIC_VERSION:-8.19.21}
    restart: unless-stopped
    logging: *small-log
    depends_on:
      elk-passwords: { condition: service_completed_successfully }
    environment:
      discovery.type: single-node
      node.store.allow_mmap: "false"
      cluster.routing.allocation.disk.threshold_enabled: "false"
      xpack.ml.enabled: "false"
      xpack.security.enabled: ${ELK_SECURITY:-true}
      # Inside the Compose network; put a proxy with TLS before it to publish it.
      xpack.security.http.ssl.enabled: "false"
      ELASTIC_PASSWORD_FILE: /secrets/elastic.password
      # Not a setting of its own; for smoke.sh.
      ELK_SECURITY: ${ELK_SECURITY:-true}
      ES_JAVA_OPTS: -Xms512m -Xmx512m
    volumes:
      - elasticsearch:/usr/share/elasticsearch/data
      - elk-secrets:/secrets:ro
    ulimits:
      nofile: 65536
    healthcheck:
      # 401 is an answer, too.
      test: ["CMD-SHELL", "curl -sS -o /dev/null http://localhost:9200/_cluster/health"]
      interval: 5s
      retries: 36

  elk-elasticsearch:
    <<: *init
    entrypoint: ["/bin/sh", "/elk/init.sh", "elasticsearch"]
    depends_on:
      elasticsearch: { condition: service_healthy }

  logstash:
    profiles: [elk]
    image: docker.elastic.co/logstash/logstash:${ELASTIC_VERSION:-8.19.21}
    restart: unless-stopped
    logging: *small-log
    user: "1000:0"
    depends_on:
      elk-elasticsearch: { condition: service_completed_successfully }
    entrypoint: ["/bin/sh", "/elk/init.sh", "run", "quorate_logstash"]
    command: ["/usr/local/bin/docker-entrypoint"]
    environment:
      <<: *files
      LS_JAVA_OPTS: -Xms256m -Xmx256m
    ports:
      # For the Filebeats of other hosts. The lines travel in clear: only on a private network.
      - "${QUORATE_PUBLISH_LOGSTASH:-127.0.0.1}:5044:5044"
    volumes:
      - .:/elk:ro
      - ./logstash.yml:/usr/share/logstash/config/logstash.yml:ro
      - ./logstash.conf:/usr/share/logstash/pipeline/logstash.conf:ro
      - logstash:/usr/share/logstash/data
      - elk-secrets:/secrets:ro
    healthcheck:
      test: ["CMD", "curl", "-fsS", "http://localhost:9600/_node/pipelines"]
      interval: 5s
      retries: 36

  kibana:
    profiles: [elk]
    image: docker.elastic.co/kibana/kibana:${ELASTIC_VERSION:-8.19.21}
    restart: unless-stopped
    logging: *small-log
    user: "1000:0"
    depends_on:
      elk-elasticsearch: { condition: service_completed_successfully }
    entrypoint: ["/bin/sh", "/elk/init.sh", "run", "kibana_system"]
    command: ["/usr/local/bin/kibana-docker"]
    environment:
      <<: *files
      ELASTICSEARCH_HOSTS: http://elasticsearch:9200
      ELASTICSEARCH_USERNAME: kibana_system
      SERVER_PUBLICBASEURL: http://localhost:5601
      TELEMETRY_OPTIN: "false"
    ports:
      - "${QUORATE_PUBLISH_KIBANA:-127.0.0.1}:5601:5601"
    volumes:
      - .:/elk:ro
      - elk-secrets:/secrets:ro
    healthcheck:
      test: ["CMD-SHELL", "curl -fsS http://localhost:5601/api/status | grep -q '\"level\":\"available\"'"]
      interval: 5s
      retries: 60

  elk-kibana:
    <<: *init
    entrypoint: ["/bin/sh", "/elk/init.sh", "kibana"]
    depends_on:
      kibana: { condition: service_healthy }

  # `up --wait` waits for a job's success only if a service depends on it; the end of any other job
  # it may take for a failure. This one is there for the last job, and does nothing.
  elk-ready:
    profiles: [elk]
    image: docker.elastic.co/elasticsearch/elasticsearch:${ELASTIC_VERSION:-8.19.21}
    restart: unless-stopped
    logging: *small-log
    network_mode: none
    entrypoint: ["sleep", "infinity"]
    stop_signal: SIGKILL
    depends_on:
      elk-kibana: { condition: service_completed_successfully }

volumes:
  elasticsearch:
  elk-secrets:
  logstash:
