{{- $name := include "keswick.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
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
    metadata:
      labels:
        {{- include "keswick.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
      annotations:
        # Most settings can be applied by a restart only: there is nobody to send a signal.
        checksum/config: {{ include "keswick.config" . | sha256sum }}
    spec:
      {{- include "keswick.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "keswick.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "keswick.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
      {{- if or .Values.admin.manageMembers (eq .Values.tls.source "init") }}
      initContainers:
        {{- if eq .Values.tls.source "init" }}
        {{- toYaml .Values.tls.initContainers | nindent 8 }}
        {{- end }}
        {{- if .Values.admin.manageMembers }}
        # A node that was removed, and is wanted again, cannot join with the data on its old volume.
        - name: reset
          {{- include "keswick.command" . | nindent 10 }}
          args: [cluster, reset, --if-removed, /var/lib/kes/data]
          env:
            {{- include "keswick.adminEnv" (dict "root" .) | nindent 12 }}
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
          {{- include "keswick.container" . | nindent 10 }}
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
            - name: KES_ADMIN_IDENTITY
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.admin.secret }}
                  key: identity
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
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
              path: /v1/ready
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
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/kes
            - name: config
              mountPath: /etc/kes
              readOnly: true
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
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
        {{- include "keswick.tlsVolumes" (dict "root" . "client" false) | nindent 8 }}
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
