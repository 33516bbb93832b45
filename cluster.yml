# A demo cluster: three storage nodes that also form the meta group, two fronts, an object store and Grafana.
#   docker compose -f cluster.yml up
# It has no TLS or authentication, so its ports are published on 127.0.0.1 only. See docs/security.md.
#
#   send OTLP        front-1: localhost:4317 (gRPC), localhost:4318 (HTTP); front-2: localhost:14317, localhost:14318
#   query            http://localhost:8081 (front-1), http://localhost:18081 (front-2)
#   Grafana          http://localhost:3000
#   cluster status   docker compose -f cluster.yml exec front-1 otelctl cluster status
#
# `--profile collector` adds an OpenTelemetry Collector on localhost:5317 (gRPC) and localhost:5318 (HTTP).
# See docs/guides/collector.md. `-f cluster-alertmanager.yml` adds Alertmanager.
name: oteld

x-node: &node
  image: ${OTELD_IMAGE:-oteld:local}
  build:
    context: .
    dockerfile: docker/Dockerfile
  command: ["run", "--config", "/etc/oteld/node.yaml"]
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "oteld", "health"]
    interval: 5s
    timeout: 5s
    start_period: 60s
    retries: 6

x-front: &front
  <<: *node
  depends_on: [storage-1, storage-2, storage-3]

x-s3: &s3
  AWS_ENDPOINT_URL: http://object-store:9000
  AWS_REGION: us-east-1
  AWS_ACCESS_KEY_ID: oteld
  AWS_SECRET_ACCESS_KEY: oteld-object-store

# Data older than two days is tiered to this bucket. Each storage node allocates its block cache at startup.
x-history: &history
  <<: *s3
  OTELD_OBJECT_STORE_URL: s3://history
  OTELD_OBJECT_STORE_CACHE_BYTES_MAX: 256MiB

services:
  storage-1:
    <<: *node
    environment:
      <<: *history
      OTELD_NODE_NAME: storage-1
      OTELD_NODE_ZONE: a
      OTELD_ADVERTISE: storage-1:7070
    volumes: ["./docker/config/storage.yaml:/etc/oteld/node.yaml:ro", "storage-1:/var/lib/oteld"]
  storage-2:
    <<: *node
    environment:
      <<: *history
      OTELD_NODE_NAME: storage-2
      OTELD_NODE_ZONE: b
      OTELD_ADVERTISE: storage-2:7070
    volumes: ["./docker/config/storage.yaml:/etc/oteld/node.yaml:ro", "storage-2:/var/lib/oteld"]
  storage-3:
    <<: *node
    environment:
      <<: *history
      OTELD_NODE_NAME: storage-3
      OTELD_NODE_ZONE: c
      OTELD_ADVERTISE: storage-3:7070
    volumes: ["./docker/config/storage.yaml:/etc/oteld/node.yaml:ro", "storage-3:/var/lib/oteld"]

  front-1:
    <<: *front
    environment:
      <<: *s3
      OTELD_NODE_NAME: front-1
      OTELD_ADVERTISE: front-1:7070
    volumes: ["./docker/config/front.yaml:/etc/oteld/node.yaml:ro", "front-1:/var/lib/oteld"]
    ports: ["127.0.0.1:4317:4317", "127.0.0.1:4318:4318", "127.0.0.1:8081:8081"]
  front-2:
    <<: *front
    environment:
      <<: *s3
      OTELD_NODE_NAME: front-2
      OTELD_ADVERTISE: front-2:7070
    volumes: ["./docker/config/front.yaml:/etc/oteld/node.yaml:ro", "front-2:/var/lib/oteld"]
    ports: ["127.0.0.1:14317:4317", "127.0.0.1:14318:4318", "127.0.0.1:18081:8081"]

  # Holds tiered data and backups: docker compose -f cluster.yml exec front-1 otelctl backup s3://backups
  # MinIO treats each directory as a bucket.
  object-store:
    image: minio/minio:RELEASE.2025-09-07T16-13-09Z
    entrypoint: ["sh", "-c", "mkdir -p /data/history /data/backups && exec minio server /data"]
    restart: unless-stopped
    environment: { MINIO_ROOT_USER: oteld, MINIO_ROOT_PASSWORD: oteld-object-store }
    volumes: ["object-store:/data"]

  grafana:
    image: grafana/grafana:12.2.0
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/cluster.json
    volumes:
      - ./docker/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./docker/grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [front-1]

  collector:
    profiles: [collector]
    image: otel/opentelemetry-collector-contrib:0.165.0
    command: ["--config=/etc/otelcol-contrib/config.yaml", "--feature-gates=stanza.synchronousLogEmitter"]
    # Root owns new volumes, so the image's user could not write the queue.
    user: "0:0"
    restart: unless-stopped
    environment:
      EXPORT_ENDPOINT: http://front-1:4318
      RECEIVE_GRPC: 0.0.0.0:4317
      RECEIVE_HTTP: 0.0.0.0:4318
    volumes:
      - ./docker/collector/collector.yaml:/etc/otelcol-contrib/config.yaml:ro
      - ${LOG_DIR:-app-logs}:/var/log/apps:ro
      - collector:/var/lib/otelcol
    ports: ["127.0.0.1:5317:4317", "127.0.0.1:5318:4318"]
    depends_on: [front-1]

volumes:
  storage-1:
  storage-2:
  storage-3:
  front-1:
  front-2:
  object-store:
  grafana:
  collector:
  app-logs:
