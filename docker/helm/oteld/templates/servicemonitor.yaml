{{- if .Values.serviceMonitor.enabled }}
# Scrapes the fronts and the storage nodes through their Services.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $metadata := include "oteld.metadata" (list . "") | fromYaml }}
  {{- merge $metadata (pick .Values.serviceMonitor "labels") | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "oteld.selector" (list . "") | nindent 6 }}
  endpoints:
    - port: query
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # The dashboards and alerts expect one job per cluster, with "oteld" in its name.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {action: replace, replacement: oteld/{{ .Release.Namespace }}/{{ .Release.Name }}, targetLabel: job}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "oteld.host" . }}
        ca:
          secret: {name: {{ .Values.tls.secretName | quote }}, key: ca.crt}
      {{- end }}
      {{- with .Values.serviceMonitor.tokenSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
{{- end }}
