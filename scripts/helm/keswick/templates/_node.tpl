{{/* Pod template of the StatefulSet. */}}
{{- define "keswick.node" -}}
{{- $name := include "keswick.name" . }}
{{- $hasAccount := and (include "keswick.reviewsTokens" .) (not .Values.pod.serviceAccountName) }}
{{- $hasInitContainers := or .Values.admin.manageMembers (eq .Values.tls.source "init") }}
{{- $own := list "terminationGracePeriodSeconds" "topologySpreadConstraints" }}
{{- if $hasAccount }}{{ $own = concat $own (list "serviceAccountName" "serviceAccount") }}{{ end }}
{{- if $hasInitContainers }}{{ $own = append $own "initContainers" }}{{ end }}
{{- /* The cluster ID matters only to a starting node, so it causes no restart. */}}
{{- $config := include "keswick.config" . | fromYaml }}
{{- $_ := unset $config.cluster "id" -}}
metadata:
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
  annotations:
    # Most settings can be applied by a restart only: there is nobody to send a signal.
    checksum/config: {{ toYaml $config | sha256sum }}
spec:
  {{- include "keswick.pod" (dict "root" . "own" $own) | nindent 2 }}
  {{- if $hasAccount }}
  serviceAccountName: {{ $name }}
  # Kubernetes would fill in this deprecated field, and keep using it after the roles and the account are removed.
  serviceAccount: {{ $name }}
  {{- end }}
  terminationGracePeriodSeconds: 60
  topologySpreadConstraints:
    {{- include "keswick.spreadConstraints" . | nindent 4 }}
  {{- if $hasInitContainers }}
  initContainers:
    {{- if eq .Values.tls.source "init" }}
    {{- toYaml .Values.tls.initContainers | nindent 4 }}
    {{- end }}
    {{- if .Values.admin.manageMembers }}
    # A node that was removed, and is wanted again, cannot join with the data on its old volume.
    - name: reset
      {{- include "keswick.command" . | nindent 6 }}
      args: [cluster, reset, --if-removed, /var/lib/kes/data]
      env:
        {{- include "keswick.adminEnv" (dict "root" .) | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/kes
        - name: tls
          mountPath: /tls
          readOnly: true
    {{- end }}
  {{- end }}
  containers:
    - name: kes
      {{- include "keswick.container" . | nindent 6 }}
      args: [server, --config, /etc/kes/config.yml]
      env:
        - name: KES_NODE
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: KES_ADVERTISE
          value: $(KES_NODE).{{ $name }}-nodes:7374
        - name: KES_API
          value: https://$(KES_NODE).{{ $name }}-nodes:7373
        # Records rejected credentials, so that restarts do not lock the account.
        - name: CACHE_DIRECTORY
          value: /var/lib/kes/cache
        - name: KES_ADMIN_IDENTITY
          valueFrom:
            secretKeyRef:
              name: {{ .Values.admin.secret }}
              key: identity
        {{- with .Values.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - name: api
          containerPort: 7373
        - name: nodes
          containerPort: 7374
      # A large database takes a while to open.
      startupProbe:
        httpGet:
          path: /v1/live
          port: api
          scheme: HTTPS
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 300
      livenessProbe:
        httpGet:
          path: /v1/live
          port: api
          scheme: HTTPS
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 3
      readinessProbe:
        httpGet:
          path: /v1/ready{{ if or (include "keswick.watchesQuorum" .) (eq (toString (.Values.config.cluster).without_quorum) "decrypt") }}?decrypt{{ end }}
          port: api
          scheme: HTTPS
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 2
      lifecycle:
        preStop:
          # Until no new connections are led here.
          sleep:
            seconds: 5
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/kes
        - name: config
          mountPath: /etc/kes
          readOnly: true
        - name: tls
          mountPath: /tls
          readOnly: true
        {{- if (.Values.snapshots).enabled }}
        - name: snapshots
          mountPath: /var/backups/kes
        {{- else if include "keswick.snapshotsToDataVolume" . }}
        - name: data
          mountPath: /var/backups/kes
          subPath: snapshots
        {{- end }}
        {{- if include "keswick.reviewsTokens" . }}
        - name: service-account
          mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          readOnly: true
        {{- end }}
        {{- if include "keswick.auditsToDataVolume" . }}
        - name: data
          mountPath: /var/log/kes
          subPath: audit
        {{- end }}
        {{- with .Values.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- if include "keswick.reviewsTokens" . }}
    - name: service-account
      projected:
        sources:
          - serviceAccountToken:
              path: token
          - configMap:
              name: kube-root-ca.crt
    {{- end }}
    {{- if and (.Values.snapshots).enabled .Values.snapshots.claim }}
    - name: snapshots
      persistentVolumeClaim:
        claimName: {{ .Values.snapshots.claim }}
    {{- end }}
    - name: config
      projected:
        defaultMode: 0440
        sources:
          - configMap:
              name: {{ $name }}
          - secret:
              name: {{ .Values.rootKey.secret }}
              items:
                - key: root.key
                  path: root.key
          {{- if include "keswick.hasLogin" . }}
          - secret:
              name: {{ (.Values.login).secret | default (printf "%s-token" $name) }}
              items:
                - key: token.key
                  path: token.key
          {{- end }}
    {{- include "keswick.tlsVolumes" (dict "root" . "client" false) | nindent 4 }}
{{- end }}

{{/*
The chart's spread constraints, and those of the user. Kubernetes merges this list by `topologyKey` in an upgrade, so each
key occurs once: the chart's strict constraint for machines stays, and the user's constraint for zones replaces its preference.
*/}}
{{- define "keswick.spreadConstraints" -}}
{{- $nodes := dict "matchLabels" (set (include "keswick.selector" . | fromYaml) "app.kubernetes.io/component" "node") }}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $nodes }}
{{- $machines := dict "topologyKey" "kubernetes.io/hostname" "maxSkew" 1 "whenUnsatisfiable" "DoNotSchedule" "labelSelector" $nodes }}
{{- $_ := set $machines "nodeTaintsPolicy" "Honor" }}
{{- /* With fewer machines than this, the scheduler allows one node on each. The largest size avoids a restart when scaling. */}}
{{- if .Values.separateMachines }}{{ $_ := set $machines "minDomains" 7 }}{{ end }}
{{- $byKey := dict }}
{{- range concat (list $zones) (.Values.pod.topologySpreadConstraints | default list) (list $machines) }}
{{- $_ := set $byKey .topologyKey . }}
{{- end }}
{{- $constraints := list }}
{{- range $byKey }}{{ $constraints = append $constraints . }}{{ end }}
{{- toYaml $constraints }}
{{- end }}

{{/*
Fails if an upgrade would stop a node that the majority needs. With `Parallel`, Kubernetes replaces the last pod without
regard to unavailable ones. `checksum` is that of the new pod template. If the upgrade also changes the number of nodes,
the majority of the smaller cluster counts: members are removed before the restart, and added only later.
*/}}
{{- define "keswick.checkMajority" -}}
{{- $name := include "keswick.name" .root }}
{{- $namespace := .root.Release.Namespace }}
{{- $current := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $count := dig "spec" "replicas" 0 $current | min .root.Values.replicas | int }}
{{- $restarts := ne (dig "metadata" "annotations" "checksum/template" "" $current) .checksum }}
{{- if and $restarts (gt $count 1) (not .root.Values.allowLossOfMajority) }}
{{- /* A ready pod may be cut off from the other nodes. The pod of quorum.yaml reports that. */}}
{{- $withoutQuorum := list }}
{{- $isUnknown := not (empty (lookup "apps/v1" "Deployment" $namespace (printf "%s-quorum" $name))) }}
{{- range (lookup "v1" "Pod" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.root.Release.Name) (eq (get $labels "app.kubernetes.io/component") "quorum") }}
{{- range .status.containerStatuses }}
{{- if .ready }}{{ $isUnknown = false }}{{ else }}{{ $withoutQuorum = append $withoutQuorum .name }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $missing := list }}
{{- range $i := until $count }}
{{- $pod := printf "%s-%d" $name $i }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $namespace $pod) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if or (not $isReady) (and (not $isUnknown) (has $pod $withoutQuorum)) }}{{ $missing = append $missing $pod }}{{ end }}
{{- end }}
{{- $last := printf "%s-%d" $name (sub $count 1) }}
{{- $tolerated := div $count 2 | int }}
{{- /* With more missing nodes there is no majority to lose, and the upgrade may be the repair. */}}
{{- if and (le (len $missing) $tolerated) (not (has $last $missing)) }}
{{- if eq (len $missing) $tolerated }}
{{- fail (printf "not ready: %s. The upgrade would also restart %s, and the cluster would lose its majority. A node also counts as not ready if it has no quorum or no disk space. Repair the missing nodes first, or add '--set allowLossOfMajority=true'" (join ", " $missing) $last) }}
{{- else if $isUnknown }}
{{- fail (printf "the pod of the Deployment %s-quorum reports no node with a quorum, so it is unknown whether restarting %s would lose the majority. Wait for that pod, or add '--set allowLossOfMajority=true'" $name $last) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
