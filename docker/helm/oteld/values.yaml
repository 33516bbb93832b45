# The chart's settings and their defaults; docs/guides/kubernetes.md shows how to use them.

image:
  # Required, because no image is published. Build one from docker/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  # Pins the image, as in sha256:...
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The prefix of all object and node names. Defaults to RELEASE-oteld, or to RELEASE if that contains "oteld".
# Changing it creates a new, empty cluster.
fullnameOverride: ""
clusterDomain: cluster.local

tls:
  # TLS for clients, and mutual TLS between nodes. Without it, any pod can read and change all data through port 7070.
  enabled: true
  # An existing Secret with tls.crt, tls.key and ca.crt. The certificate needs server and client authentication, and
  # the names node.oteld.internal, localhost and FULLNAME.NAMESPACE.svc.
  secretName: ""

auth:
  # Without it, any pod can read and change all data. Add the names of an Ingress or load balancer to config.listen.hosts.
  enabled: true
  # An existing Secret with the key admin.token.
  secretName: ""

# These apply when the cluster is created. Afterwards, `otelctl shards` changes the last two.
cluster:
  # The number of storage pods, from ordinal 0, that also form the meta group. It cannot be changed.
  metaMembers: 3
  replicationFactor: 3
  shards: 64

objectStore:
  # The destination of cold data: s3://, gs:// or az://BUCKET/FOLDER. Once data is tiered, it cannot be unset.
  url: ""
  tierAfter: 2d
  # The size of the read cache on each storage volume.
  cacheSize: 4GiB
  # An existing Secret whose keys become variables of the storage pods, such as AWS_ACCESS_KEY_ID.
  secretName: ""

# Other keys of docs/configuration.md, for all nodes, as in {query: {timeout: 2m}}. A change restarts the pods.
config: {}

storage:
  replicas: 3
  # Lets `helm upgrade` lower `replicas`: it drains the surplus nodes, stops them, and removes them from the cluster.
  allowScaleDown: false
  # Kubernetes does not allow changes to these after the installation.
  persistence:
    size: 50Gi
    # Defaults to the default StorageClass.
    storageClass: ""
  # oteld derives its memory budget from the limit, which must be at least 512Mi.
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}
  # `required` leaves a pod pending rather than placing two on one machine; `preferred` does not.
  hostSpread: required
  # `required` keeps the zones within one pod of each other, and excludes machines without a zone label.
  zoneSpread: preferred
  # Lets evictions take one pod at a time.
  podDisruptionBudget: true
  nodeSelector: {}
  nodeAffinity: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# Keys without a comment are the same as for `storage`. Hook and test pods use the fronts' node selection.
front:
  # Applies only if autoscaling is disabled.
  replicas: 2
  # Without the resource metrics API (metrics-server), the autoscaler only enforces the bounds.
  autoscaling:
    enabled: true
    minReplicas: 2
    maxReplicas: 6
    # Shares of the requested resources. The one that needs more fronts decides. A memory target of 0 disables it.
    targetCPUUtilizationPercentage: 70
    targetMemoryUtilizationPercentage: 70
  # How long a terminating front keeps serving, while proxies and load balancers stop routing to it.
  shutdownDelaySeconds: 10
  # The memory limit must be at least 256Mi.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi}
  hostSpread: preferred
  zoneSpread: preferred
  podDisruptionBudget: true
  nodeSelector: {}
  nodeAffinity: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The fronts' Service: OTLP on 4317 and 4318; queries, the console and the admin API on 8081.
service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# oteld does not use the Kubernetes API. The account can carry a cloud identity for the object store.
serviceAccount:
  create: true
  name: ""
  annotations: {}

# Makes the Prometheus Operator scrape every node.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
  # An existing Secret whose key `token` has the monitor scope. Required with authentication.
  tokenSecretName: ""

# Runs one Alertmanager, for routing trees and paging services, and sends it the alerts of all rules. Links in alerts lead
# to a port-forward of the console, unless config.rules.external_url is set.
alertmanager:
  enabled: false
  # Set one of these two: a webhook that receives every alert, or an existing Secret with the key alertmanager.yaml. All
  # keys of the Secret are files in /etc/alertmanager.
  webhookUrl: ""
  secretName: ""
  # The URL at which users reach Alertmanager, for its own links.
  externalUrl: http://localhost:9093
  image: quay.io/prometheus/alertmanager:v0.35.1
  persistence:
    size: 1Gi
    storageClass: ""
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# These satisfy the `restricted` Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
