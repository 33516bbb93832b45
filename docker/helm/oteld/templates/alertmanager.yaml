{{- if (.Values.alertmanager).enabled }}
{{- $component := list . "alertmanager" }}
{{- $own := .Values.alertmanager }}
{{- $name := include "oteld.alertmanagerName" . }}
# One Alertmanager, with a volume for its silences and its notification log.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "oteld.metadata" $component | nindent 2 }}
spec:
  replicas: 1
  # Two pods would share the volume, and notify twice. Fronts resend the firing alerts to the new pod.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "oteld.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "oteld.selector" $component | nindent 8 }}
      annotations:
        checksum/config: {{ include "oteld.alertmanagerConfig" . | sha256sum | quote }}
    spec:
      # The service account of the nodes is not used, because it may have access to the object store.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- include "oteld.nodeSelection" $own | indent 6 }}
      containers:
        - name: alertmanager
          image: {{ $own.image | quote }}
          args:
            - --config.file=/etc/alertmanager/alertmanager.yaml
            - --storage.path=/var/lib/alertmanager
            - {{ print "--web.external-url=" $own.externalUrl | quote }}
            - --web.route-prefix=/
            - --cluster.listen-address=
          securityContext: {{ toJson .Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: http, containerPort: 9093}
          livenessProbe:
            httpGet: {path: /-/healthy, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /-/ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $own.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/alertmanager, readOnly: true}
            - {name: data, mountPath: /var/lib/alertmanager}
      volumes:
        - name: config
          secret: {secretName: {{ $own.secretName | default $name | quote }}, defaultMode: 0440}
        - name: data
          persistentVolumeClaim: {claimName: {{ $name }}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "oteld.metadata" $component | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $own.persistence.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $own.persistence.size }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "oteld.metadata" $component | nindent 2 }}
spec:
  selector:
    {{- include "oteld.selector" $component | nindent 4 }}
  ports:
    - {name: http, port: 9093, targetPort: http}
---
# Alertmanager has no authentication: any client could read and silence the alerts of all tenants.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "oteld.metadata" $component | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "oteld.selector" $component | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "oteld.selector" (list . "front") | nindent 14 }}
{{- if $own.webhookUrl }}
---
# The URL of a webhook is often its credential.
apiVersion: v1
kind: Secret
metadata:
  {{- include "oteld.metadata" $component | nindent 2 }}
data:
  alertmanager.yaml: {{ include "oteld.alertmanagerConfig" . | b64enc }}
{{- end }}
{{- end }}
