# Filebeat for one host: part of the profile `elk` on the host that has the rest, and of the same
# profile on every other one. QUORATE_LOGSTASH names the Logstash, HOST:PORT, or several.
#
#   QUORATE_LOGSTASH=HOST:5044 docker compose -f docker/elk/shipper.yaml --profile elk up --wait
services:
  filebeat:
    profiles: [elk]
    image: docker.elastic.co/beats/filebeat:${ELASTIC_VERSION:-8.19.21}
    # Only root can read Docker's files.
    user: root
    command: ["-e", "--strict.perms=false"]
    restart: unless-stopped
    logging:
      driver: json-file
      options: { max-size: 10m, max-file: "2" }
    environment:
      LOGSTASH_HOSTS: ${QUORATE_LOGSTASH:-logstash:5044}
    volumes:
      - ./filebeat.yml:/usr/share/filebeat/filebeat.yml:ro
      - /var/lib/docker/containers:/var/lib/docker/containers:ro
      - /var/log/quorate:/var/log/quorate:ro
      # The position in each file. Without it all lines would be sent again.
      - filebeat:/usr/share/filebeat/data
    healthcheck:
      test: ["CMD", "curl", "-fsS", "http://localhost:5066/stats"]
      interval: 10s
      retries: 12

volumes:
  filebeat:
