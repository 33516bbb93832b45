# `helm test` passes if the cluster reports through its Service that it is healthy.
apiVersion: v1
kind: Pod
metadata:
  {{- include "oteld.metadata" (list . "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "oteld.otelctlPod" (list . (list (list "cluster" "status"))) | nindent 2 }}
