{{- /* Rejects combinations of values that the schema cannot express, and upgrades that would damage the cluster. */}}

{{- /* Converts a Kubernetes quantity to bytes. The result is 0 if it is absent or has an unusual suffix. */}}
{{- define "oteld.bytes" }}
  {{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
  {{- $suffix := regexFind "[A-Za-z]*$" (toString .) }}
  {{- mulf (trimSuffix $suffix (toString .)) (get $units $suffix) | int64 }}
{{- end }}

{{- if not .Values.image.repository }}
  {{- fail "image.repository is required: build docker/Dockerfile and push it (docs/guides/kubernetes.md)" }}
{{- end }}
{{- range $name, $secret := pick .Values "tls" "auth" }}
  {{- if and $secret.enabled (not $secret.secretName) }}
    {{- fail (printf "%s.secretName is required unless %s.enabled is false (docs/guides/kubernetes.md)" $name $name) }}
  {{- end }}
{{- end }}
{{- /* A pod's revision label adds 19 characters to this name, and is limited to 63. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" (include "oteld.fullname" .)) }}
  {{- fail "the name must start with a letter and have at most 44 letters, digits and hyphens; set fullnameOverride" }}
{{- end }}
{{- $replicas := int .Values.storage.replicas }}
{{- range $key, $minimum := pick .Values.cluster "metaMembers" "replicationFactor" }}
  {{- if lt $replicas (int $minimum) }}
    {{- fail (printf "storage.replicas must be at least cluster.%s (%v)" $key $minimum) }}
  {{- end }}
{{- end }}
{{- range $component, $minimum := dict "storage" "512Mi" "front" "256Mi" }}
  {{- $own := get $.Values $component }}
  {{- $limit := include "oteld.bytes" (($own.resources).limits).memory | int64 }}
  {{- if and $limit (lt $limit (include "oteld.bytes" $minimum | int64)) }}
    {{- fail (printf "%s.resources.limits.memory must be at least %s" $component $minimum) }}
  {{- end }}
  {{- if and $limit (lt $limit (include "oteld.bytes" (($own.resources).requests).memory | int64)) }}
    {{- fail (printf "%s.resources.requests.memory exceeds the limit; lower it too" $component) }}
  {{- end }}
{{- end }}
{{- range $key, $_ := pick ((.Values.config).tls | default dict) "client_ca_file" "public_cert_file" }}
  {{- fail (printf "config.tls.%s is not supported, because the chart's hooks could not connect" $key) }}
{{- end }}
{{- with .Values.front.autoscaling }}
  {{- if and .enabled (gt (int .minReplicas) (int .maxReplicas)) }}
    {{- fail "front.autoscaling.minReplicas must not exceed maxReplicas" }}
  {{- end }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled .Values.auth.enabled (not .Values.serviceMonitor.tokenSecretName) }}
  {{- fail "serviceMonitor.tokenSecretName is required, because /metrics needs a token with the monitor scope" }}
{{- end }}
{{- with .Values.alertmanager }}
  {{- if and .enabled (eq (empty .webhookUrl) (empty .secretName)) }}
    {{- fail "Alertmanager needs a receiver: set exactly one of alertmanager.webhookUrl and alertmanager.secretName" }}
  {{- end }}
{{- end }}

{{- $name := include "oteld.storageName" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $members := dig "metadata" "annotations" "oteld/meta-members" $.Values.cluster.metaMembers . }}
  {{- if ne (int $members) (int $.Values.cluster.metaMembers) }}
    {{- fail (printf "cannot change cluster.metaMembers of an existing cluster; set it to %v" $members) }}
  {{- end }}
  {{- if and (lt $replicas (int .spec.replicas)) (not $.Values.storage.allowScaleDown) }}
    {{- fail (cat "cannot lower storage.replicas from" .spec.replicas "to" $replicas "without a drain;"
      "set storage.allowScaleDown=true to drain, stop and remove the surplus nodes") }}
  {{- end }}
  {{- range untilStep (int .spec.replicas) $replicas 1 }}
    {{- $claim := printf "data-%s-%d" $name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (cat "cannot scale up onto the existing volume claim" $claim "because a removed node cannot rejoin."
        "If `otelctl node list` still shows the node, keep the claim and start the node with `kubectl scale`."
        "Otherwise delete the claim") }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- $claim := printf "data-%s-%d" $name $replicas }}
  {{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim }}
    {{- fail (cat "cannot reinstall with fewer storage nodes: the volume claim" $claim "may hold shards."
      "Raise storage.replicas, or delete the claim if its node was removed") }}
  {{- end }}
{{- end }}
