# For 'kubectl apply'; how to use it: src/docs/deploy/kubernetes.md
# Written by scripts/helm/render.sh.
# Chart: 14178324 43137
---
# Source: keswick/templates/availability.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: keswick
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: keswick
      app.kubernetes.io/instance: keswick
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 7373
    - ports:
        - port: 7374
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: keswick
              app.kubernetes.io/instance: keswick
              app.kubernetes.io/component: node
---
# Source: keswick/templates/availability.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: keswick
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
spec:
  maxUnavailable: 1
  # While any node has no quorum, the pod of quorum.yaml is not ready and uses up the budget. A drain must still be able
  # to evict that pod.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: keswick
      app.kubernetes.io/instance: keswick
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [node, quorum]
---
# Source: keswick/templates/config.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: keswick
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
data:
  config.yml: |
    address: :7373
    admin:
      identity: ${KES_ADMIN_IDENTITY}
    api:
      /v1/live:
        skip_auth: true
      /v1/ready:
        skip_auth: true
    audit:
      file:
        keep:
          size: "1073741824"
        path: /var/log/kes/audit.jsonl
        rotate:
          size: "104857600"
      mode: best-effort
    cluster:
      address: :7374
      advertise: ${KES_ADVERTISE}
      api: ${KES_API}
      members:
        keswick-0: keswick-0.keswick-nodes:7374
        keswick-1: keswick-1.keswick-nodes:7374
        keswick-2: keswick-2.keswick-nodes:7374
      name: ${KES_NODE}
      path: /var/lib/kes/data
      root_key:
        file: /etc/kes/root.key
      snapshots:
        directory: /var/backups/kes
        interval: 1h
        keep: 24
    tls:
      cert: /tls/tls.crt
      key: /tls/tls.key
    version: v1
---
# Source: keswick/templates/services.yaml
# For clients that know one address: leads to the nodes that can decrypt.
apiVersion: v1
kind: Service
metadata:
  name: keswick
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
spec:
  selector:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/component: node
  ports:
    - name: api
      port: 7373
      targetPort: api
---
# Source: keswick/templates/services.yaml
# Names each node. A new cluster begins when its nodes have found each other, and none is ready before.
apiVersion: v1
kind: Service
metadata:
  name: keswick-nodes
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/component: node
  ports:
    - name: api
      port: 7373
      targetPort: api
    - name: nodes
      port: 7374
      targetPort: nodes
---
# Source: keswick/templates/quorum.yaml
# A node's pod stays ready without a quorum, so that clients can still decrypt. Kubernetes then needs another source for
# whether a node may be stopped. This pod has one container for each node, which is ready while that node has a quorum
# and accepts changes. The disruption budget and the check of `helm upgrade` use it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: keswick-quorum
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
spec:
  replicas: 1
  # A second ready pod would let the disruption budget allow two evictions.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: keswick
      app.kubernetes.io/instance: keswick
      app.kubernetes.io/component: quorum
  template:
    metadata:
      labels:
        app.kubernetes.io/name: keswick
        app.kubernetes.io/instance: keswick
        app.kubernetes.io/version: "0.12.0"
        app.kubernetes.io/component: quorum
    spec:
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 1
      containers:
        - name: keswick-0
          image: "keswick:0.12.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          # Only the probe matters. The image has no `sleep`, so wait for input that never arrives.
          args: [identity, of, /dev/stdin]
          stdin: true
          readinessProbe:
            exec:
              command: [/kes, status, --check, ready, --insecure, --server, "keswick-0.keswick-nodes:7373"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
        - name: keswick-1
          image: "keswick:0.12.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          # Only the probe matters. The image has no `sleep`, so wait for input that never arrives.
          args: [identity, of, /dev/stdin]
          stdin: true
          readinessProbe:
            exec:
              command: [/kes, status, --check, ready, --insecure, --server, "keswick-1.keswick-nodes:7373"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
        - name: keswick-2
          image: "keswick:0.12.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          # Only the probe matters. The image has no `sleep`, so wait for input that never arrives.
          args: [identity, of, /dev/stdin]
          stdin: true
          readinessProbe:
            exec:
              command: [/kes, status, --check, ready, --insecure, --server, "keswick-2.keswick-nodes:7373"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
---
# Source: keswick/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: keswick
  labels:
    app.kubernetes.io/name: keswick
    app.kubernetes.io/instance: keswick
    app.kubernetes.io/version: "0.12.0"
  annotations:
    checksum/template: 4b8f876a5c078f06d46e9b2f00413e4d6dc0c4253d666a8b743a48a2abd4eba8
spec:
  replicas: 3
  serviceName: keswick-nodes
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
      app.kubernetes.io/name: keswick
      app.kubernetes.io/instance: keswick
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: keswick
        app.kubernetes.io/instance: keswick
        app.kubernetes.io/version: "0.12.0"
        app.kubernetes.io/component: node
      annotations:
        # Most settings can be applied by a restart only: there is nobody to send a signal.
        checksum/config: 1203da387999015dfbc91d8f296bb58bb8211eeb03d7c364810e4b9311a47a85
    spec:
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: node
              app.kubernetes.io/instance: keswick
              app.kubernetes.io/name: keswick
          maxSkew: 1
          nodeTaintsPolicy: Honor
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: node
              app.kubernetes.io/instance: keswick
              app.kubernetes.io/name: keswick
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
      initContainers:
        # A node that was removed, and is wanted again, cannot join with the data on its old volume.
        - name: reset
          image: "keswick:0.12.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          args: [cluster, reset, --if-removed, /var/lib/kes/data]
          env:
            - name: KES_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: KES_SERVER
              value: https://keswick.$(KES_NAMESPACE).svc:7373
            - name: KES_API_KEY
              valueFrom:
                secretKeyRef:
                  name: keswick-admin
                  key: api-key
            - name: SSL_CERT_FILE
              value: /tls/tls.crt
          volumeMounts:
            - name: data
              mountPath: /var/lib/kes
            - name: tls
              mountPath: /tls
              readOnly: true
      containers:
        - name: kes
          image: "keswick:0.12.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          args: [server, --config, /etc/kes/config.yml]
          env:
            - name: KES_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: KES_ADVERTISE
              value: $(KES_NODE).keswick-nodes:7374
            - name: KES_API
              value: https://$(KES_NODE).keswick-nodes:7373
            # Records rejected credentials, so that restarts do not lock the account.
            - name: CACHE_DIRECTORY
              value: /var/lib/kes/cache
            - name: KES_ADMIN_IDENTITY
              valueFrom:
                secretKeyRef:
                  name: keswick-admin
                  key: identity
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
              path: /v1/ready?decrypt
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
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 512Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/kes
            - name: config
              mountPath: /etc/kes
              readOnly: true
            - name: tls
              mountPath: /tls
              readOnly: true
            - name: data
              mountPath: /var/backups/kes
              subPath: snapshots
            - name: data
              mountPath: /var/log/kes
              subPath: audit
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap:
                  name: keswick
              - secret:
                  name: keswick-root-key
                  items:
                    - key: root.key
                      path: root.key
        - name: tls
          secret:
            secretName: keswick-tls
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
