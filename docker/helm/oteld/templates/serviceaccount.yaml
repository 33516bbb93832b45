{{- if .Values.serviceAccount.create }}
# The pods' identity, which has no permissions in Kubernetes.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "oteld.serviceAccountName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oteld.labels" (list . "") | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
