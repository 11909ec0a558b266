{{- $name := include "keswick.name" . }}
{{- $template := include "keswick.node" . }}
{{- include "keswick.checkMajority" (dict "root" . "checksum" (sha256sum $template)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
  annotations:
    checksum/template: {{ sha256sum $template }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # All members must run before a new cluster begins.
  podManagementPolicy: Parallel
  # Object stores avoid a server for 30 s after a failure.
  minReadySeconds: 30
  # The keys are in these volumes.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "keswick.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    {{- $template | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
    {{- if and (.Values.snapshots).enabled (not .Values.snapshots.claim) }}
    - metadata:
        name: snapshots
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.snapshots.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.snapshots.size }}
    {{- end }}
