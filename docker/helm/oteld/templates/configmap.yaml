# The configuration that all nodes share; variables set each node's name, roles, zone and address.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "oteld.metadata" (list . "") | nindent 2 }}
data:
  oteld.yaml: |
    {{- include "oteld.config" . | nindent 4 }}
