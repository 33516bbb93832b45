# The optional Alertmanager, with the longest valid name.
fullnameOverride: a-name-of-exactly-forty-four-characters-0123
image: {repository: registry.example.com/oteld}
tls: {secretName: oteld-tls}
auth: {secretName: oteld-admin}
alertmanager:
  enabled: true
  webhookUrl: http://receiver.example.com/alerts
  externalUrl: https://example.com/alertmanager
  persistence: {storageClass: fast}
  nodeSelector: {pool: telemetry}
