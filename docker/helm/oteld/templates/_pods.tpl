{{/* The pod templates of oteld nodes, and of the hooks that run otelctl. */}}

{{- define "oteld.podSettings" -}}
serviceAccountName: {{ include "oteld.serviceAccountName" . | quote }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "oteld.containerSettings" -}}
{{- with .Values.image -}}
image: "{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ with .digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Takes the values of a component. */}}
{{- define "oteld.nodeSelection" -}}
{{- range $key, $value := pick . "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ HOST). */}}
{{- define "oteld.otelctlEnv" -}}
- {name: OTELCTL_ENDPOINT, value: "{{ last . }}:8081"}
{{- if (first .).Values.tls.enabled }}
- {name: OTELCTL_CA_FILE, value: /etc/oteld/tls/ca.crt}
{{- end }}
{{- if (first .).Values.auth.enabled }}
- {name: OTELCTL_TOKEN_FILE, value: /etc/oteld/auth/admin.token}
{{- end }}
{{- end }}

{{/* Secrets are mounted as directories, because a subPath would not receive renewals. */}}
{{- define "oteld.secretMounts" -}}
{{- range $name, $secret := pick .Values "tls" "auth" }}
{{- if $secret.enabled }}
- {name: {{ $name }}, mountPath: /etc/oteld/{{ $name }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ TLS_KEYS). */}}
{{- define "oteld.secretVolumes" -}}
{{- $values := (first .).Values }}
{{- range $name, $keys := dict "tls" (last .) "auth" (list "admin.token") }}
{{- if (get $values $name).enabled }}
- name: {{ $name }}
  secret:
    secretName: {{ (get $values $name).secretName | quote }}
    defaultMode: 0440
    items:
      {{- range $keys }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT), as do the next two templates. */}}
{{- define "oteld.spread" -}}
{{- $own := get (first .).Values (last .) -}}
{{- $peers := dict "matchLabels" (include "oteld.selector" . | fromYaml) -}}
{{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers -}}
affinity:
  {{- with $own.nodeAffinity }}
  nodeAffinity: {{ toJson . }}
  {{- end }}
  podAntiAffinity:
    {{- if eq $own.hostSpread "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {{ toJson $sameHost }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {{ toJson $sameHost }}
    {{- end }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq $own.zoneSpread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector: {{ toJson $peers }}
{{- end }}

{{- define "oteld.nodeContainer" -}}
{{- $ := first . -}}
{{- $own := get $.Values (last .) -}}
{{- $isFront := eq (last .) "front" -}}
name: oteld
{{ include "oteld.containerSettings" $ }}
command: [oteld, run, --config, /etc/oteld/config/oteld.yaml]
env:
  - name: OTELD_NODE_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: OTELD_NODE_ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  {{- if $isFront }}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  - {name: OTELD_NODE_ROLES, value: front}
  - {name: OTELD_ADVERTISE, value: "$(POD_IP):7070"}
  {{- else }}
  {{- /* Nodes that are not in meta.members ignore the meta role. */}}
  - {name: OTELD_NODE_ROLES, value: "storage,meta"}
  - {name: OTELD_ADVERTISE, value: "$(OTELD_NODE_NAME).{{ include "oteld.storageDomain" $ }}:7070"}
  {{- end }}
  {{- include "oteld.otelctlEnv" (list $ "localhost") | nindent 2 }}
  {{- range $own.extraEnv }}
  - {{ toJson . }}
  {{- end }}
{{- if $isFront }}
lifecycle:
  preStop: {sleep: {seconds: {{ $own.shutdownDelaySeconds }}}}
{{- else if $.Values.objectStore.secretName }}
envFrom:
  - secretRef: {name: {{ $.Values.objectStore.secretName | quote }}}
{{- end }}
ports:
  {{- if $isFront }}
  - {name: otlp-grpc, containerPort: 4317}
  - {name: otlp-http, containerPort: 4318}
  {{- end }}
  - {name: query, containerPort: 8081}
  - {name: node, containerPort: 7070}
{{- /* The health checks accept plaintext even with TLS. Startup allows half an hour for replaying the WAL. */}}
startupProbe:
  httpGet: {path: /healthz, port: query}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 900
livenessProbe:
  httpGet: {path: /healthz, port: query}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: query}
  periodSeconds: 5
  timeoutSeconds: 5
resources: {{ toJson $own.resources }}
volumeMounts:
  - {name: data, mountPath: /var/lib/oteld}
  - {name: config, mountPath: /etc/oteld/config, readOnly: true}
  {{- include "oteld.secretMounts" $ | indent 2 }}
  {{- range $own.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "oteld.nodePod" -}}
{{- $ := first . -}}
{{- $own := get $.Values (last .) -}}
metadata:
  labels:
    {{- merge (include "oteld.selector" . | fromYaml) (default dict $own.podLabels) | toYaml | nindent 4 }}
  annotations:
    checksum/config: {{ include "oteld.config" $ | sha256sum | quote }}
    {{- with $own.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "oteld.podSettings" $ | nindent 2 }}
  {{- include "oteld.nodeSelection" $own | indent 2 }}
  {{- include "oteld.spread" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ add 60 (default 0 $own.shutdownDelaySeconds) }}
  containers:
    - {{ include "oteld.nodeContainer" . | indent 6 | trim }}
  volumes:
    - {name: config, configMap: {name: {{ include "oteld.fullname" $ }}}}
    {{- if eq (last .) "front" }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- include "oteld.secretVolumes" (list $ (list "ca.crt" "tls.crt" "tls.key")) | indent 4 }}
    {{- range $own.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/*
The spec of a pod that runs otelctl commands in order, without a shell, and stops at the first failure.
Takes (list $ COMMANDS); a command is a list of arguments.
*/}}
{{- define "oteld.otelctlPod" -}}
{{- $ := first . -}}
{{- $commands := last . -}}
restartPolicy: Never
{{ include "oteld.podSettings" $ }}
{{- include "oteld.nodeSelection" $.Values.front }}
{{- with $.Values.front.nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end }}
volumes:
  {{- include "oteld.secretVolumes" (list $ (list "ca.crt")) | indent 2 }}
{{- range $index, $arguments := $commands }}
{{- if eq (add1 $index) (len $commands) }}
containers:
{{- else if eq $index 0 }}
initContainers:
{{- end }}
  - name: step-{{ add1 $index }}
    {{- include "oteld.containerSettings" $ | nindent 4 }}
    command: {{ prepend $arguments "otelctl" | toJson }}
    env:
      {{- include "oteld.otelctlEnv" (list $ (include "oteld.host" $)) | nindent 6 }}
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
    volumeMounts:
      {{- include "oteld.secretMounts" $ | indent 6 }}
{{- end }}
{{- end }}
