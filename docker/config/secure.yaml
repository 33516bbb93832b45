# A node of cluster-secure.yml. Its name, zone and advertised address come from the environment
# (OTELD_NODE_NAME, OTELD_NODE_ZONE, OTELD_ADVERTISE).
node:
  roles: [front, storage, meta]
  data_dir: /var/lib/oteld
listen:
  otlp_grpc: 0.0.0.0:4317
  otlp_http: 0.0.0.0:4318
  query: 0.0.0.0:8081
  admin: 0.0.0.0:8082
  node: 0.0.0.0:7070
tls:
  cert_file: /etc/oteld/secrets/tls.crt
  key_file: /etc/oteld/secrets/tls.key
  ca_file: /etc/oteld/secrets/ca.crt
auth:
  admin_token_file: /etc/oteld/secrets/admin.token
audit:
  file: /var/lib/oteld/audit.log
meta:
  members: [node-1=node-1:7070, node-2=node-2:7070, node-3=node-3:7070]
  expected_storage_nodes: 3
  replication_factor: 3
  shards: 64
