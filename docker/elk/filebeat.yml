# Ships a host's Quorate log lines to Logstash. Runs on every host that runs nodes.
# Lines are JSON with ECS names and need no parsing.

filebeat.inputs:
  # Nodes started with --log-file, with or without a container.
  - type: filestream
    id: quorate-files
    paths:
      # Includes rotated files, such as n1.log.1.
      - /var/log/quorate/*.log*
    # Identifies a file by its first bytes, since a new file can get the inode of a deleted one.
    file_identity.fingerprint: ~
    prospector.scanner:
      # The length includes the node's name, which ends the first line. A shorter file waits.
      fingerprint: { enabled: true, length: 1024 }
      exclude_files: ['\.(gz|bz2|xz|zst)$']
      check_interval: 1s
    backoff: { init: 1s, max: 1s }
    parsers:
      - ndjson:
          target: ""
          overwrite_keys: true
          expand_keys: true
          add_error_key: true
          ignore_decoding_error: true

  # Nodes in containers that log to standard output, as Docker keeps it (logging driver json-file).
  - type: filestream
    id: quorate-containers
    paths:
      # Includes the files that Docker has rotated.
      - /var/lib/docker/containers/*/*-json.log*
    file_identity.fingerprint: ~
    prospector.scanner:
      fingerprint: { enabled: true, length: 1024 }
      exclude_files: ['\.(gz|bz2|xz|zst)$']
      check_interval: 1s
    backoff: { init: 1s, max: 1s }
    parsers:
      - container:
          stream: all
          format: docker
      - ndjson:
          target: ""
          overwrite_keys: true
          expand_keys: true
          add_error_key: true
          # Otherwise Filebeat logs an error for each line of plain text, in any container.
          ignore_decoding_error: true
    processors:
      # Drops the lines of other programs on the host. The message of a node that cannot start is not
      # JSON; it is recognised by its beginning.
      - drop_event:
          when:
            not:
              or:
                - equals:
                    service.name: quorate
                - regexp:
                    message: "^(quorate: |error: )"

processors:
  # A line that is sent again has the same id, so it is stored once. The id leaves out the path,
  # which rotation changes. Plain text has no node name, but Docker's time in nanoseconds.
  - fingerprint:
      fields: ["@timestamp", "service.node.name", "log.offset"]
      ignore_missing: true
      target_field: "@metadata._id"

# The dashboard counts the nodes with a recent heartbeat, so lines must arrive soon. This timeout, and
# each input's check_interval and backoff, would be 10 s by default.
queue.mem.flush.timeout: 1s

output.logstash:
  hosts: "${LOGSTASH_HOSTS:logstash:5044}"
  loadbalance: true
  # Lets a balanced set of Logstashes change; asks for this.
  ttl: 60s
  pipelining: 0

# For the container's health check.
http.enabled: true
http.host: localhost

logging.level: warning
