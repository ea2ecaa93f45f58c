# Prometheus and Grafana, as the profile `monitoring` of docker/compose.yaml, which includes this
# file: its nodes and its network are there.
#
#   docker compose -f docker/compose.yaml --profile monitoring up --wait
#
# Neither asks a viewer for a password, so both are published on loopback only.

# Docker's default is a log without a limit.
x-logging: &small-log
  driver: json-file
  options: { max-size: 10m, max-file: "2" }

services:
  # Only the nodes' own user may read the token, so Prometheus runs as that one.
  prometheus-volume:
    profiles: [monitoring]
    image: prom/prometheus:v2.53.2
    user: "0:0"
    network_mode: none
    entrypoint: ["/bin/chown", "10001:10001", "/prometheus"]
    volumes:
      - prometheus:/prometheus

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v2.53.2
    user: "10001:10001"
    restart: unless-stopped
    logging: *small-log
    depends_on:
      prometheus-volume: { condition: service_completed_successfully }
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
    ports:
      - "127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./targets.yml:/etc/prometheus/targets.yml:ro
      - ./rules:/etc/prometheus/rules:ro
      - prometheus:/prometheus
      - secrets:/secrets:ro
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9090/-/ready"]
      interval: 2s
      timeout: 3s
      retries: 30

  grafana:
    profiles: [monitoring]
    image: grafana/grafana:11.1.0
    restart: unless-stopped
    logging: *small-log
    depends_on:
      prometheus: { condition: service_healthy }
    environment:
      # Looking needs no password; changing does, and it is asked for anew at the first login.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/quorate.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    ports:
      - "127.0.0.1:${GRAFANA_PORT:-3000}:3000"
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:3000/api/health"]
      interval: 2s
      timeout: 3s
      retries: 60

volumes:
  # The nodes' own: the token is read anew for each scrape, and may come later.
  secrets:
  prometheus:
  grafana:
