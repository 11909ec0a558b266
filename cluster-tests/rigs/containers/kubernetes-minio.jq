# Builds the Kubernetes objects of kubernetes-minio.sh for $store. $kind says what the input is.

def variables: to_entries | map({name: .key, value});
def credentials: {MINIO_ROOT_USER: "admin", MINIO_ROOT_PASSWORD: "test-password"} | variables;

# What a `restricted` namespace demands. Only the first container gets it, not the pod, so the sidecar needs its own.
def restricted:
    {runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: {drop: ["ALL"]}, seccompProfile: {type: "RuntimeDefault"}};

# A Deployment or StatefulSet for a pod's specification.
def workload($kind; $name; $labels):
    .containers[0].securityContext = restricted
    | {apiVersion: "apps/v1", $kind, metadata: {$name, $labels}, spec: {
        selector: {matchLabels: $labels},
        template: {metadata: {$labels}, spec: (. + {enableServiceLinks: false, securityContext: {runAsUser: 1000, fsGroup: 1000}})}}};
def deployment($name): workload("Deployment"; $name; {app: $name}) | .spec.strategy.type = "Recreate";
def service($name; $port): {apiVersion: "v1", kind: "Service", metadata: {$name}, spec: {selector: {app: $name}, ports: [{$port}]}};
def claim($name):
    {apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: {$name},
        spec: {accessModes: ["ReadWriteOnce"], resources: {requests: {storage: "1Gi"}}}};

# Runs MinIO in the first container of a pod's specification. Its claim has the same name for all stores.
def minio:
    .containers[0] += {name: "minio", image: "minio:sandbox", args: ["server", "/disk", "--certs-dir", "/tmp/certs"]}
    | .containers[0].env += ({CI: "1", HOME: "/tmp", MINIO_UPDATE: "off", MINIO_BROWSER: "off"} | variables)
    | .containers[0].volumeMounts += [{name: "disk", mountPath: "/disk"}]
    | service("minio"; 9000),
    if $kind == "tenant" or $kind == "statefulset" then
        workload("StatefulSet"; "minio"; {app: "minio", "v1.min.io/tenant": "store"})
        | .spec += {podManagementPolicy: "Parallel", volumeClaimTemplates: [claim("disk")]}
    else
        claim("disk-minio-0"), (.volumes += [{name: "disk", persistentVolumeClaim: {claimName: "disk-minio-0"}}] | deployment("minio"))
    end;

def chart: {
    containers: ([{env: (credentials + (.environment | variables)), volumeMounts: .extraVolumeMounts}] + .extraContainers),
    volumes: .extraVolumes};

# The Operator passes on the variables for `spec.kes`, those of `spec.env`, and the exported lines of config.env. The last
# value of a variable counts. Unlike the Operator, this also starts MinIO without config.env, so MinIO itself must refuse.
def tenant_variables:
    (select(.kes) | "export MINIO_KMS_KES_" + ("ENDPOINT=https://kes.tenant.svc:7373", "KEY_NAME=my-tenant-key",
        "CAPATH=/tmp/kes/server.crt", "CERT_FILE=/tmp/kes/client.crt", "KEY_FILE=/tmp/kes/client.key")),
    (.env[]? | "export \(.name)=\(.value)"),
    (.secret.data["config.env"] // "" | @base64d | split("\n")[] | select(startswith("export ")));

def tenant:
    [select(.kes) | {name: "kes", mountPath: "/tmp/kes"}] as $kes_mounts
    | [select(.kes) | {name: "kes", secret: {secretName: "kes"}}] as $kes_volumes
    | (.additionalVolumeMounts + $kes_mounts + [{name: "variables", mountPath: "/tmp/minio"}]) as $mounts
    | {apiVersion: "v1", kind: "Secret", metadata: {name: "variables"}, stringData: {"config.env": ([tenant_variables] | join("\n"))}},
    (select(.kes) | {
        containers: [{name: "kes", image: .kes.image, volumeMounts: $kes_mounts,
            args: ["server", "--config=/tmp/kes/server-config.yaml", "--auth=off"]}],
        volumes: $kes_volumes} | deployment("kes"), service("kes"; 7373)),
    ({initContainers: [.initContainers[]? | .volumeMounts += $mounts],
        containers: [{env: ({MINIO_CONFIG_ENV_FILE: "/tmp/minio/config.env"} | variables), volumeMounts: $mounts}],
        volumes: (.additionalVolumes + $kes_volumes + [{name: "variables", secret: {secretName: "variables"}}])} | minio);

# Lets the API server store a tenant, without checking its fields.
def definition: {
    apiVersion: "apiextensions.k8s.io/v1", kind: "CustomResourceDefinition", metadata: {name: "tenants.minio.min.io"},
    spec: {group: "minio.min.io", scope: "Namespaced", names: {kind: "Tenant", plural: "tenants"},
        versions: [{name: "v2", served: true, storage: true,
            schema: {openAPIV3Schema: {type: "object", "x-kubernetes-preserve-unknown-fields": true}}}]}};

if $kind == "tenant" then tenant
elif $kind == "chart" then chart | minio
elif $kind == "plain" or $kind == "statefulset" then .containers[0].env += credentials | minio
else definition end
