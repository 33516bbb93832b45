# A single node without redundancy that listens on loopback. For a cluster, see docs/guides/systemd.md.
node:
  name: node-1
  data_dir: /var/lib/oteld
meta:
  replication_factor: 1
