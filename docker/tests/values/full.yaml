# Every optional feature, with the longest valid name.
fullnameOverride: a-name-of-exactly-forty-four-characters-0123
clusterDomain: example.internal
image:
  repository: registry.example.com:5000/oteld
  tag: "1.0"
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
imagePullSecrets: [{name: registry}]
tls: {secretName: oteld-tls}
auth: {secretName: oteld-admin}
cluster: {metaMembers: 5, replicationFactor: 5, shards: 256}
objectStore: {url: "s3://telemetry/oteld", tierAfter: 1d12h, cacheSize: 1.5GiB, secretName: bucket}
config:
  node: {profile: low-latency}
  auth: {anonymous_scopes: [sampling]}
  query: {timeout: 2m, rows_scanned_max: 4000000000}
  retention: {logs: 30d}
  rules:
    alertmanagers: ["http://alertmanager-0.alertmanager:9093", "http://alertmanager-1.alertmanager:9093"]
    external_url: https://oteld.example.com
    external_labels: [region=north]
storage:
  replicas: 12
  persistence: {size: 1Ti, storageClass: fast}
  <<: &pod
    hostSpread: required
    zoneSpread: required
    nodeSelector: {pool: telemetry}
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: spot, operator: DoesNotExist}]}]
    tolerations: [{key: dedicated, operator: Exists}]
    priorityClassName: system-cluster-critical
    podLabels: {team: platform, app.kubernetes.io/name: must-not-break-the-selector}
    podAnnotations: {example.com/enabled: "true"}
    extraEnv: [{name: RUST_LOG, value: debug}]
    extraVolumes: [{name: extra, secret: {secretName: extra}}]
    extraVolumeMounts: [{name: extra, mountPath: /etc/extra}]
front:
  <<: *pod
  shutdownDelaySeconds: 120
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}, loadBalancerSourceRanges: [10.0.0.0/8]}
serviceAccount: {name: telemetry, annotations: {example.com/role: oteld}}
serviceMonitor: {enabled: true, interval: 15s, labels: {release: prometheus}, tokenSecretName: oteld-monitor}
