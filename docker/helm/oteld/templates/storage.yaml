# The storage nodes, and the headless Service that gives them stable addresses.
{{- $storage := list . "storage" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "oteld.metadata" $storage | nindent 2 }}
  annotations:
    oteld/meta-members: {{ .Values.cluster.metaMembers | quote }}
spec:
  replicas: {{ .Values.storage.replicas }}
  serviceName: {{ include "oteld.storageName" . }}
  # Nodes need each other to become ready. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels:
      {{- include "oteld.selector" $storage | nindent 6 }}
  template:
    {{- include "oteld.nodePod" $storage | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.persistence.size }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "oteld.metadata" $storage | nindent 2 }}
spec:
  clusterIP: None
  # A node becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector:
    {{- include "oteld.selector" $storage | nindent 4 }}
  ports:
    - {name: query, port: 8081, targetPort: query}
    - {name: node, port: 7070, targetPort: node}
