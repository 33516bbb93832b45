# The Helm chart of oteld; see docs/guides/kubernetes.md.
apiVersion: v2
name: oteld
description: A replicated store for OpenTelemetry metrics, logs and traces
type: application
version: 0.2.0
appVersion: 0.2.0
# The `sleep` action of the fronts' preStop hook needs 1.30.
kubeVersion: ">=1.30.0-0"
keywords: [opentelemetry, metrics, logs, traces]
annotations:
  licenses: Apache-2.0
