{{/* Names and labels. Templates that depend on a component take (list $ COMPONENT). */}}

{{- define "oteld.fullname" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-oteld") (contains "oteld" .Release.Name) -}}
{{- default $name .Values.fullnameOverride -}}
{{- end }}

{{- define "oteld.storageName" -}}
{{ include "oteld.fullname" . }}-storage
{{- end }}

{{- define "oteld.storageDomain" -}}
{{ include "oteld.storageName" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "oteld.alertmanagerName" -}}
{{ include "oteld.fullname" . }}-alertmanager
{{- end }}

{{- define "oteld.host" -}}
{{ include "oteld.fullname" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "oteld.serviceAccountName" -}}
{{- $account := .Values.serviceAccount -}}
{{- $account.name | default (ternary (include "oteld.fullname" .) "default" $account.create) -}}
{{- end }}

{{- define "oteld.selector" -}}
app.kubernetes.io/name: oteld
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with last . }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{- define "oteld.labels" -}}
{{- $ := first . -}}
{{ include "oteld.selector" . }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The metadata of an object that is named after its component, which may be empty. */}}
{{- define "oteld.metadata" -}}
name: {{ list (include "oteld.fullname" (first .)) (last .) | compact | join "-" }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "oteld.labels" . | nindent 2 }}
{{- end }}

{{/* The storage nodes that this upgrade stops, as a JSON list. It is empty without access to the API server. */}}
{{- define "oteld.surplusNodes" -}}
{{- $name := include "oteld.storageName" . -}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 -}}
{{- $nodes := list -}}
{{- range untilStep (int .Values.storage.replicas) (int $current) 1 -}}
  {{- $nodes = append $nodes (printf "%s-%d" $name .) -}}
{{- end -}}
{{- toJson $nodes -}}
{{- end }}
