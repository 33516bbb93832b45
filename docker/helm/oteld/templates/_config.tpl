{{/* The configuration file of all nodes. It must not depend on replica counts, or scaling would restart every pod. */}}

{{- define "oteld.managedConfig" -}}
node:
  data_dir: /var/lib/oteld
listen:
  otlp_grpc: 0.0.0.0:4317
  otlp_http: 0.0.0.0:4318
  query: 0.0.0.0:8081
  admin: ""
  node: 0.0.0.0:7070
meta:
  members:
    {{- range until (int .Values.cluster.metaMembers) }}
    {{- $node := printf "%s-%d" (include "oteld.storageName" $) . }}
    - {{ $node }}={{ $node }}.{{ include "oteld.storageDomain" $ }}:7070
    {{- end }}
  replication_factor: {{ .Values.cluster.replicationFactor }}
  shards: {{ .Values.cluster.shards }}
{{- if .Values.tls.enabled }}
tls:
  cert_file: /etc/oteld/tls/tls.crt
  key_file: /etc/oteld/tls/tls.key
  ca_file: /etc/oteld/tls/ca.crt
{{- end }}
{{- if .Values.auth.enabled }}
auth:
  admin_token_file: /etc/oteld/auth/admin.token
{{- end }}
{{- if .Values.objectStore.url }}
object_store:
  url: {{ .Values.objectStore.url | quote }}
  tier_after: {{ .Values.objectStore.tierAfter }}
  cache_bytes_max: {{ .Values.objectStore.cacheSize }}
{{- end }}
{{- if (.Values.alertmanager).enabled }}
rules:
  alertmanagers: ["http://{{ include "oteld.alertmanagerName" . }}.{{ .Release.Namespace }}.svc:9093"]
  {{- if not ((.Values.config).rules).external_url }}
  external_url: {{ ternary "https" "http" .Values.tls.enabled }}://localhost:8081
  {{- end }}
{{- end }}
{{- end }}

{{- define "oteld.config" -}}
{{- $managed := include "oteld.managedConfig" . | fromYaml -}}
{{- $fromVariables := list "node.name" "node.roles" "node.zone" -}}
{{- range $section, $keys := .Values.config -}}
  {{- range $key, $_ := $keys -}}
    {{- if or (hasKey (dig $section dict $managed) $key) (has (print $section "." $key) $fromVariables) -}}
      {{- fail (printf "cannot set config.%s.%s: the chart manages this key" $section $key) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $config := mergeOverwrite $managed (.Values.config | default dict) -}}
{{- /* Disabling a protection declares the pods open. Clients without credentials use the names of the Service. */ -}}
{{- if not (and .Values.tls.enabled .Values.auth.enabled) -}}
  {{- $name := include "oteld.fullname" . -}}
  {{- $host := include "oteld.host" . -}}
  {{- $hosts := list $name (print $name "." .Release.Namespace) $host (print $host "." .Values.clusterDomain) -}}
  {{- $_ := set $config.listen "open" true -}}
  {{- $_ := set $config.listen "hosts" (concat $hosts ($config.listen.hosts | default list)) -}}
{{- end -}}
{{- toYaml $config -}}
{{- end }}

{{/* The configuration of Alertmanager for `webhookUrl`. The alerts of different tenants never share a notification. */}}
{{- define "oteld.alertmanagerConfig" -}}
route:
  receiver: webhook
  group_by: [oteld_tenant, alertname]
receivers:
  - name: webhook
    webhook_configs:
      - url: {{ .Values.alertmanager.webhookUrl | quote }}
{{- end }}
