# How to install, upgrade and restore: src/docs/guide/kubernetes.md. Scaling and repairs: src/docs/deploy/kubernetes.md

# Nodes of the cluster: 1, 3, 5 or 7. Change it with `helm upgrade` only, which adds and removes the members.
replicas: 3

# Never runs two nodes on one machine, not even during a drain. Recommended; it needs a machine for each node.
separateMachines: false

# Lets `helm upgrade` restart a node while so many others are down that the cluster loses its majority.
allowLossOfMajority: false

image:
  repository: keswick
  tag: "" # the version of the chart
  pullPolicy: IfNotPresent

# The Secrets `rootKey` and `admin` are yours: the chart never creates, changes or deletes them.
rootKey:
  # Has `root.key`, as written by `kes cluster root-key new`. Without it nobody can read the keys.
  secret: keswick-root-key
admin:
  # Has `identity`, and for `manageMembers` also `api-key`.
  secret: keswick-admin
  # Adds and removes members when `replicas` changes. Otherwise you do, with `kes cluster join` and `remove`, and you must
  # delete the claim of a removed node before that node can join again.
  manageMembers: true

tls:
  # Where the certificate of the servers is from:
  #   secret        a Secret of yours with `tls.crt` and `tls.key`
  #   cert-manager  a Certificate of the chart, written to that Secret
  #   init          `initContainers` that write `tls.crt`, `tls.key` and `ca.crt` to the volume `tls`; they also run in the Jobs
  # The certificate needs the names keswick.NAMESPACE.svc and *.keswick-nodes.NAMESPACE.svc, and localhost for port forwarding.
  source: secret
  secret: keswick-tls
  # Which file of these the commands of the chart trust. By default `tls.crt` of a Secret of yours, otherwise `ca.crt`.
  ca: ""
  # More names and addresses for the certificate of cert-manager.
  dnsNames: []
  ipAddresses: []
  # Issuer for cert-manager. Without a name, the chart makes a CA of its own.
  issuer:
    name: ""
    kind: Issuer
  initContainers: []

# Lets pods log in to the Vault transit API with their service account: see src/docs/connect/login.md
# With roles, the nodes get a service account with the cluster role system:auth-delegator. `pod.serviceAccountName` names another.
login:
  # For example `rgw: {namespaces: [rook-ceph], service_accounts: [rook-ceph-rgw], policy: ceph}`.
  roles: {}
  # A Secret of yours with `token.key`, which signs tokens. Without a name, the chart creates one.
  secret: ""

audit:
  # Writes a best-effort audit log to the data volume, and keeps a tenth of `storage.size`. `config.audit` replaces these settings.
  enabled: true

# More of config.yml, such as `log`: see src/docs/reference/configuration.md
# Set `cluster.id` after the first start. Give rights to keys with `kes access grant`, not in `policy`.
# An `audit.file.path` in /var/log/kes is on the data volume.
config: {}
# More environment variables of the servers, for `${NAME}` in `config`.
env: []
# Mounts of `pod.volumes` in the servers, for files that `config` names.
volumeMounts: []

storage:
  size: 10Gi
  # The default class of the cluster, unless one is named.
  className: ""

# Scheduled snapshots: see src/docs/operate/backup.md
snapshots:
  # By default, they go to the data volume. With true, they go to a volume of their own. With false, none are written.
  # To add the second volumes later, delete the StatefulSet with `--cascade=orphan`, and upgrade. Then delete the pods one at a
  # time, each 30 s after the previous one is ready. For a bucket, set only `config.cluster.snapshots.s3`.
  enabled: null
  interval: 1h
  keep: 24
  # With `enabled: true`, a PersistentVolumeClaim of yours that all nodes can mount (ReadWriteMany). Without one, each node gets a second volume.
  claim: ""
  size: 10Gi
  className: ""

resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 1Gi

# More of the specification of the pods, such as `nodeSelector`, `tolerations` or `imagePullSecrets`.
# In `topologySpreadConstraints`, a constraint for zones replaces that of the chart, and one for kubernetes.io/hostname is ignored.
pod:
  # OpenShift chooses the three IDs itself: set them to null there.
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault

# Lets only nodes of the cluster connect to the port for nodes.
networkPolicy: true

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  # Labels that your Prometheus selects.
  labels: {}
  interval: 30s
  # A Secret with the certificate of Prometheus, `tls.crt` and `tls.key`, and the identity of that certificate:
  #   kes identity new --key prometheus.key --cert prometheus.crt --expiry 87600h >/dev/null
  #   kubectl -n kms create secret tls keswick-prometheus --key prometheus.key --cert prometheus.crt
  #   kes identity of prometheus.crt
  secret: keswick-prometheus
  identity: ""
