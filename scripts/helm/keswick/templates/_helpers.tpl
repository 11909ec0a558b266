{{/* Name of the StatefulSet, and the beginning of all others. Members are called as their pods. */}}
{{- define "keswick.name" -}}
{{- if contains "keswick" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-keswick{{ end }}
{{- end }}

{{- define "keswick.selector" -}}
app.kubernetes.io/name: keswick
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "keswick.labels" -}}
{{ include "keswick.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{/* The configuration, without what changes with the number of nodes: that needs no restart. */}}
{{- define "keswick.config" -}}
{{- $base := include "keswick.baseConfig" . | fromYaml }}
{{- with include "keswick.audit" . | fromYaml }}{{ $base = mergeOverwrite $base (dict "audit" .) }}{{ end }}
{{- $config := mergeOverwrite $base (deepCopy .Values.config) }}
{{- range $api := list "transit" "aws_kms" }}
{{- $section := get $config $api | default dict }}
{{- if and $section.enabled (not (include "keswick.watchesQuorum" $)) (not (hasKey $section "require_certificate")) }}
{{- fail (printf "with config.tls.auth, set config.%s.require_certificate to true or false" $api) }}
{{- end }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{- define "keswick.baseConfig" -}}
version: v1
address: ":7373"
admin:
  identity: ${KES_ADMIN_IDENTITY}
tls:
  key: /tls/tls.key
  cert: /tls/tls.crt
api:
  /v1/live: { skip_auth: true }
  /v1/ready: { skip_auth: true }
{{- if .Values.serviceMonitor.enabled }}
policy:
  prometheus:
    allow: [/v1/metrics]
    identities: [{{ .Values.serviceMonitor.identity | quote }}]
{{- end }}
{{- if include "keswick.auditsToDataVolume" . }}
audit:
  file:
    {{- include "keswick.auditSizes" . | nindent 4 }}
{{- end }}
{{- if include "keswick.hasLogin" . }}
transit:
  enabled: true
  token_secrets: [/etc/kes/token.key]
{{- with (.Values.login).roles }}
  login:
    kubernetes:
      method: kubernetes
      roles: {{ toJson . }}
{{- end }}
{{- end }}
cluster:
  name: ${KES_NODE}
  address: ":7374"
  advertise: ${KES_ADVERTISE}
  api: ${KES_API}
  path: /var/lib/kes/data
  root_key:
    file: /etc/kes/root.key
{{- if or (.Values.snapshots).enabled (include "keswick.snapshotsToDataVolume" .) }}
  snapshots:
    directory: /var/backups/kes
    interval: {{ .Values.snapshots.interval | quote }}
    keep: {{ .Values.snapshots.keep }}
{{- end }}
{{- end }}

{{/*
Not empty if the release has the Deployment of quorum.yaml. With `tls.auth`, the nodes would reject its probes, which
have no trusted certificate.
*/}}
{{- define "keswick.watchesQuorum" -}}
{{- $auth := (.Values.config.tls).auth | default "off" | toString | lower }}
{{- if eq $auth "off" }}yes{{ end }}
{{- end }}

{{/* Not empty if the user has neither chosen a place for scheduled snapshots, nor turned them off. */}}
{{- define "keswick.snapshotsToDataVolume" -}}
{{- $isChosen := or (kindIs "bool" (.Values.snapshots).enabled) (hasKey (.Values.config.cluster | default dict) "snapshots") }}
{{- if and .Values.snapshots (not $isChosen) }}yes{{ end }}
{{- end }}

{{/* Not empty if clients can log in, so that the nodes need a token secret. */}}
{{- define "keswick.hasLogin" -}}
{{- if or (.Values.login).roles (.Values.config.transit).login }}yes{{ end }}
{{- end }}

{{/* Not empty if a login mount uses the API server of this Kubernetes cluster. */}}
{{- define "keswick.reviewsTokens" -}}
{{- range $name, $mount := dig "transit" "login" dict (include "keswick.config" . | fromYaml) }}
{{- if and (eq ($mount.method | default $name) "kubernetes") (not $mount.address) }}yes{{ end }}
{{- end }}
{{- end }}

{{/* The user's part of a pod's specification, without the fields `own`, which the caller writes itself. */}}
{{- define "keswick.pod" -}}
{{- $pod := omit .root.Values.pod "containers" "volumes" }}
{{- range .own }}{{ $pod = omit $pod . }}{{ end }}
{{- $_ := set $pod "automountServiceAccountToken" (dig "automountServiceAccountToken" false $pod) }}
{{- toYaml $pod }}
{{- end }}

{{- define "keswick.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A command that asks the cluster for something. */}}
{{- define "keswick.command" -}}
{{ include "keswick.container" . }}
resources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 128Mi
{{- end }}

{{/* The volume `tls` for a server, or with only the CA for clients, and volumes of the user. */}}
{{- define "keswick.tlsVolumes" -}}
- name: tls
{{- if eq .root.Values.tls.source "init" }}
  emptyDir:
    medium: Memory
{{- else }}
  secret:
    secretName: {{ .root.Values.tls.secret }}
    defaultMode: 0440
{{- if .client }}
    items:
      - key: {{ include "keswick.ca" .root }}
        path: {{ include "keswick.ca" .root }}
{{- end }}
{{- end }}
{{- with .root.Values.pod.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "keswick.ca" -}}
{{- if .Values.tls.ca }}{{ .Values.tls.ca }}
{{- else if eq .Values.tls.source "secret" }}tls.crt
{{- else }}ca.crt
{{- end }}
{{- end }}

{{/* Environment of a command for the admin, at the Service or at the first `nodes` nodes. */}}
{{- define "keswick.adminEnv" -}}
{{- $name := include "keswick.name" .root -}}
- name: KES_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: KES_SERVER
  {{- $servers := list (printf "https://%s.$(KES_NAMESPACE).svc:7373" $name) }}
  {{- if .nodes }}
  {{- $servers = list }}
  {{- range $i := until .nodes }}
  {{- $servers = append $servers (printf "https://%s-%d.%s-nodes.$(KES_NAMESPACE).svc:7373" $name $i $name) }}
  {{- end }}
  {{- end }}
  value: {{ join "," $servers }}
- name: KES_API_KEY
  valueFrom:
    secretKeyRef:
      name: {{ .root.Values.admin.secret }}
      key: api-key
- name: SSL_CERT_FILE
  value: /tls/{{ include "keswick.ca" .root }}
{{- end }}
