{{- if .Values.admin.manageMembers }}
{{- $name := include "keswick.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $own := list "restartPolicy" }}
{{- if eq .Values.tls.source "init" }}{{ $own = append $own "initContainers" }}{{ end }}
{{- /* An installation has the Job too, for a rollback to it. `helm template` finds no Secret, and leaves the Job out. */}}
{{- if or .Release.IsUpgrade (lookup "v1" "Secret" .Release.Namespace .Values.admin.secret) }}
# Adds the nodes that are no members yet; nothing changes for the others. It is no hook: `helm upgrade --wait` would
# run that after the new nodes are ready, and they are not before they have joined.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-join-{{ .Release.Revision }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
spec:
  # Again and again, until the nodes run.
  backoffLimit: 1000
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "keswick.labels" . | nindent 8 }}
        app.kubernetes.io/component: join
    spec:
      {{- include "keswick.pod" (dict "root" . "own" $own) | nindent 6 }}
      restartPolicy: OnFailure
      {{- if eq .Values.tls.source "init" }}
      initContainers:
        {{- toYaml .Values.tls.initContainers | nindent 8 }}
      {{- end }}
      containers:
        {{- range $i := until $replicas }}
        - name: {{ $name }}-{{ $i }}
          {{- include "keswick.command" $ | nindent 10 }}
          args: [cluster, join, {{ $name }}-{{ $i }}, "{{ $name }}-{{ $i }}.{{ $name }}-nodes:7374"]
          env:
            {{- include "keswick.adminEnv" (dict "root" $) | nindent 12 }}
          volumeMounts:
            - name: tls
              mountPath: /tls
              readOnly: true
        {{- end }}
      volumes:
        {{- include "keswick.tlsVolumes" (dict "root" . "client" true) | nindent 8 }}
{{- end }}
{{- if lt $replicas 7 }}
{{- $hooks := list "pre-rollback" }}
{{- /* Other upgrades must be possible while the cluster does not answer. */}}
{{- if gt (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | int) $replicas }}
{{- $hooks = append $hooks "pre-upgrade" }}
{{- end }}
---
# Removes the members beyond `replicas`, while their nodes still run. If that is not possible, nothing is changed.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-remove
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ join "," $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "keswick.labels" . | nindent 8 }}
        app.kubernetes.io/component: remove
    spec:
      {{- include "keswick.pod" (dict "root" . "own" $own) | nindent 6 }}
      restartPolicy: Never
      {{- if eq .Values.tls.source "init" }}
      initContainers:
        {{- toYaml .Values.tls.initContainers | nindent 8 }}
      {{- end }}
      containers:
        - name: remove
          {{- include "keswick.command" . | nindent 10 }}
          args:
            - cluster
            - remove
            - --if-exists
            {{- range $i := untilStep 6 (sub $replicas 1 | int) -1 }}
            - {{ $name }}-{{ $i }}
            {{- end }}
          # Those that stay: a node that was removed can remove no others.
          env:
            {{- include "keswick.adminEnv" (dict "root" . "nodes" $replicas) | nindent 12 }}
          volumeMounts:
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        {{- include "keswick.tlsVolumes" (dict "root" . "client" true) | nindent 8 }}
{{- end }}
{{- end }}
