{{- /* Limits evictions to one pod per component, because any two storage nodes may be the majority of a shard. */}}
{{- range $component, $own := pick .Values "storage" "front" }}
{{- if $own.podDisruptionBudget }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "oteld.metadata" (list $ $component) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "oteld.selector" (list $ $component) | nindent 6 }}
{{- end }}
{{- end }}
