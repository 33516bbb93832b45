{{- /*
Hooks that drain surplus storage nodes before an upgrade stops them, and remove them afterwards.
If a drain fails or times out, Helm leaves the StatefulSet unchanged.
*/}}
{{- with include "oteld.surplusNodes" . | fromJsonArray }}
{{- $drain := list }}
{{- $remove := list }}
{{- range . }}
  {{- /* All drains start before the first is awaited, so that shards do not move between surplus nodes. */}}
  {{- $drain = prepend $drain (list "node" "drain" . "--no-wait") }}
  {{- $drain = append $drain (list "node" "drain" .) }}
  {{- $remove = append $remove (list "node" "remove" .) }}
{{- end }}
{{- range $component, $commands := dict "drain" $drain "remove" $remove }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "oteld.metadata" (list $ $component) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ eq $component "drain" | ternary "pre-upgrade" "post-upgrade" }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A retry would restart a drain that the operator has cancelled.
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "oteld.selector" (list $ $component) | nindent 8 }}
    spec:
      {{- include "oteld.otelctlPod" (list $ $commands) | nindent 6 }}
{{- end }}
{{- end }}
