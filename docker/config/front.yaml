# A front accepts OTLP and serves queries. It stores only a copy of the cluster metadata. Its name and
# advertised address come from the environment (OTELD_NODE_NAME, OTELD_ADVERTISE).
node:
  roles: [front]
  data_dir: /var/lib/oteld
listen:
  otlp_grpc: 0.0.0.0:4317
  otlp_http: 0.0.0.0:4318
  query: 0.0.0.0:8081
  node: 0.0.0.0:7070
  # Every container on the Compose network has full access.
  open: true
meta:
  members: [storage-1=storage-1:7070, storage-2=storage-2:7070, storage-3=storage-3:7070]
  expected_storage_nodes: 3
  replication_factor: 3
  shards: 64
telemetry:
  endpoint: http://front-1:4317
