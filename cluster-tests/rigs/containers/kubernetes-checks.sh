# The scenarios of kubernetes.sh, which runs this file in the sandbox: bash kubernetes-checks.sh SCENARIO...
#
# Each scenario installs the chart into a new namespace with the Pod Security level `restricted`. The API server encrypts
# Secrets through `kes kubernetes-kms`, with a second cluster of plain processes.
set -euo pipefail
: "${KES_ISOLATED:?}"
. cluster-tests/rigs/containers/checks.sh
. cluster-tests/rigs/containers/engine.sh
. cluster-tests/rigs/containers/kubernetes-cluster.sh
. cluster-tests/rigs/containers/kubernetes-minio.sh
. cluster-tests/rigs/containers/kubernetes-guide.sh
guide=$PWD/src/docs/guide/kubernetes.md manual=$PWD/src/docs/deploy/kubernetes.md
secrets_manual=$PWD/src/docs/connect/kubernetes-secrets.md login_manual=$PWD/src/docs/connect/login.md
ln -s /data/project ~/keswick

# Runs a block of commands of the handbook's page about the chart.
follow() { # TITLE NUMBER
    local code
    code=$(commands "$manual" "$1" sh "$2")
    timeout 900 bash -euc "$code"
}
follow_guide() { manual=$guide follow "$@"; } # TITLE NUMBER
k() { kubectl -n kms "$@"; }
# Merges YAML texts as Helm merges files of values, and prints the result as JSON.
merged() { # TEXT...
    local chart text options=()
    chart=$(mktemp -d)
    mkdir "$chart/templates"
    echo '{apiVersion: v2, name: merge, version: 1.0.0}' >"$chart/Chart.yaml"
    echo '{{ toJson .Values }}' >"$chart/templates/values.yaml"
    for text; do
        options+=(-f "$chart/${#options[@]}")
        echo "$text" >"${options[-1]}"
    done
    helm template "$chart" "${options[@]}" | grep '^{'
}
# Prints the guide's settings as JSON, after a jq filter.
guide_settings() { merged "$(guide_values)" | jq "$1"; } # FILTER
# Writes the guide's kms.yaml for one machine, with more settings. Snapshots go to volumes instead of a bucket.
# The file has the cluster ID once `id` is set.
configure() {
    local id_setting=''
    [ -z "$id" ] || id_setting="config: {cluster: {id: '$id'}}"
    merged "$(guide_settings 'del(.env, .config)')" '{separateMachines: false, snapshots: {enabled: true}}' "$id_setting" "$@" >kms.yaml
}
# Applies kms.yaml, and does not wait for the nodes.
apply_settings() { follow_guide "3. Save the cluster's ID" 3; }
upgrade() { configure "$@" && apply_settings >/dev/null; }
# Prints the name and ID of each voter. An ID belongs to the node's volume.
voters() { kes cluster status --json | jq -r '.members[] | select(.voter) | "\(.name) \(.id)"' | sort; }
has_voters() { is_healthy && [ "$(voters | wc -l)" = "$1" ]; }
# Prints whether the quorum pod's container for a node is ready.
has_quorum() { k get pod -l app.kubernetes.io/component=quorum -o json | jq ".items[].status.containerStatuses[]? | select(.name == \"$1\").ready"; }
until_quorum() { retry 120 prints_exactly "$2" has_quorum "$1"; } # NODE true|false
prints_exactly() { [ "$("${@:2}")" = "$1" ]; }                    # TEXT COMMAND...
is_ready() { k wait --for=condition=Ready --timeout 0 "pod/$1"; }
# Asks the API server whether the disruption budget allows evicting a pod.
may_evict() {
    jq -n --arg name "$1" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {$name}}' |
        kubectl create --raw "/api/v1/namespaces/kms/pods/$1/eviction?dryRun=All" -f - >/dev/null
}
# Deletes a claim as the manual does, and checks that its volume stays although its class would delete it.
delete_claim() { # CLAIM
    local volume
    volume=$(k get pvc "$1" -o jsonpath='{.spec.volumeName}')
    kubectl patch pv "$volume" -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}' >/dev/null
    claim=$1 follow 'Delete a claim, and keep its volume' 1 >/dev/null
    [ "$(kubectl get pv "$volume" -o jsonpath='{.spec.persistentVolumeReclaimPolicy}')" = Retain ]
}
volume_of() { echo "/data/volumes/$(k get pvc "$1" -o jsonpath='{.spec.volumeName}')"; }

# Waits until the cluster is healthy with that many nodes, and still has the first key.
check_cluster() { # NODES
    k rollout status --timeout 10m statefulset/keswick >/dev/null
    k rollout status --timeout 5m deployment/keswick-quorum >/dev/null
    retry 180 has_voters "$1"
    retry 30 has_first_key
}

# Keeps a node down: its new pod can't mount the volume.
stop_node() {
    local volume
    volume=$(volume_of "data-$1")
    mv "$volume" "$volume.away"
    k delete pod "$1" >/dev/null
    until_quorum "$1" false
}
start_node() {
    local volume
    volume=$(volume_of "data-$1")
    mv "$volume.away" "$volume"
    k delete pod "$1" >/dev/null
}

# Adds (-A) or deletes (-D) the rules that cut a node off from the other nodes, but not from clients and the kubelet.
partition() { # -A|-D NODE
    local pid port
    for pid in $(pgrep -f '^/kes server'); do
        grep -qzx "KES_NODE=$2" "/proc/$pid/environ" || continue
        for port in --dport --sport; do nsenter --target "$pid" --net iptables "$1" INPUT -p tcp "$port" 7374 -j DROP; done
    done
}

use_service() {
    printf '127.0.0.1 localhost sandbox\n%s keswick.kms.svc\n' "$(k get service keswick -o jsonpath='{.spec.clusterIP}')" >/etc/hosts
}

# Removes the previous release, and creates the namespace and the Secrets in a new working directory.
prepare_release() {
    kubectl delete namespace kms --ignore-not-found >/dev/null
    export id=''
    cd "$(mktemp -d)"
    ln -s /data/project/scripts .
    unset KES_API_KEY_FILE
    follow_guide '1. Create the Secrets' 1 >/dev/null
    follow_guide '1. Create the Secrets' 2 >/dev/null
    kubectl label namespace kms pod-security.kubernetes.io/{enforce,warn}=restricted >/dev/null
    KES_API_KEY=$(cat admin.apikey)
    export KES_SERVER=https://keswick.kms.svc:7373 KES_API_KEY KES_CA_FILE=$PWD/tls.crt
}

install_release() { # NODES [SETTING...]
    configure "replicas: $1" "${@:2}"
    follow_guide '2. Start the nodes' 1 >/dev/null
    use_service
    retry 120 is_healthy
    id=$(kes cluster status --json | jq -r .cluster_id)
    configure "replicas: $1" "${@:2}"
    apply_settings >/dev/null
    create_first_key
    check_cluster "$1"
}

# Prints settings with which each pod signs its own certificate, with the CA of `create_own_ca`.
init_container_settings() {
    cat <<'END'
tls:
  source: init
  initContainers:
    - name: certificate
      image: alpine/openssl
      imagePullPolicy: IfNotPresent
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      command: [sh, -ec]
      args:
        - |
          cd /tls
          names="DNS:keswick.kms.svc,DNS:$HOSTNAME.keswick-nodes.kms.svc,DNS:localhost"
          openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj "/CN=$HOSTNAME" \
              -addext "subjectAltName=$names" -addext basicConstraints=critical,CA:FALSE \
              -CA /ca/tls.crt -CAkey /ca/tls.key -keyout tls.key -out tls.crt
          cp /ca/tls.crt ca.crt
      volumeMounts:
        - { name: tls, mountPath: /tls }
        - { name: my-ca, mountPath: /ca }
pod:
  volumes:
    - name: my-ca
      secret: { secretName: my-ca }
END
}

create_own_ca() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=my-ca -keyout ca.key -out ca.crt 2>/dev/null
    k create secret tls my-ca --key ca.key --cert ca.crt >/dev/null
    KES_CA_FILE=$PWD/ca.crt
}

scenario_upgrades() {
    prepare_release
    install_release 3 'snapshots: {enabled: false}'
    local members client next='image: {repository: registry.example.org/keswick, tag: next}'
    members=$(voters)

    step "a new image, while a client uses the Service"
    (while sleep 0.5; do has_first_key 2>&1 && echo ok || echo failed; done >/logs/client.log) &
    client=$!
    upgrade "$next" 'snapshots: {enabled: false}'
    check_cluster 3
    kill "$client"
    sort /logs/client.log | uniq -c
    [ "$(sort -u /logs/client.log)" = ok ]

    step "snapshots are enabled later, as values.yaml describes it"
    k delete statefulset keswick --cascade=orphan >/dev/null
    upgrade "$next" 'snapshots: {enabled: true}'
    for node in 0 1 2; do
        k delete pod "keswick-$node" >/dev/null
        retry 300 is_ready "keswick-$node"
        sleep 30
    done
    check_cluster 3
    for node in 0 1 2; do k get pod "keswick-$node" -o yaml | grep "claimName: snapshots-keswick-$node" >/dev/null; done
    retry 120 sh -c 'ls /data/volumes/*/*.snapshot'

    step "three restarts are no crash loop, and change no member"
    k rollout restart statefulset/keswick >/dev/null
    check_cluster 3
    { kes diagnose --json || true; } | tee /logs/diagnose.json | jq -e '[.findings[].code] | index("restarted") and (index("crash_loop") | not)' >/dev/null
    prints_exactly "$members" voters
}

install_released_chart() {
    prepare_release
    cat >kms.yaml <<'END'
image: { repository: registry.example.org/keswick }
snapshots: { enabled: true }
config:
  audit: { file: { path: /var/lib/kes/audit.jsonl } }
  policy: { app: { allow: [/v1/key/decrypt/first] } }
pod:
  automountServiceAccountToken: true
  topologySpreadConstraints:
    - { topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule }
    - { topologyKey: topology.kubernetes.io/zone, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway }
END
    helm install keswick /data/released-chart -n kms -f kms.yaml --set image.tag=released >/dev/null
    use_service
    retry 180 is_healthy
    create_first_key
    check_cluster 3
}

scenario_released() {
    install_released_chart
    local members
    members=$(voters)

    step "the released chart is upgraded with its values"
    helm upgrade keswick scripts/helm/keswick -n kms --reuse-values --dry-run=server >/dev/null
    prints separateMachines follow_guide Upgrade 1
    check_cluster 3
    prints_exactly "$members" voters
    mentions config.cluster.id kes diagnose
}

scenario_stopped() {
    install_released_chart
    local members
    members=$(voters)

    step "the released chart is upgraded while all nodes are stopped"
    follow 'Upgrade from an older release' 1 >/dev/null
    check_cluster 3
    prints_exactly "$members" voters
    kes cluster status
}

# One machine is all that a drain of the others would leave.
scenario_machines() {
    prepare_release
    guide_settings 'del(.env, .config)' >kms.yaml
    helm install keswick scripts/helm/keswick -n kms -f kms.yaml >/dev/null
    waiting() { k get pod -o yaml | grep -c 'message: .*match pod topology'; }
    retry 120 prints_exactly 2 waiting
}

scenario_quorum() {
    prepare_release
    install_release 3
    local change='config: {log: {error: debug}}'
    retry 60 may_evict keswick-1

    step "a node is cut off: it stays ready, and no other node may be stopped"
    partition -A keswick-0
    until_quorum keswick-0 false
    is_ready keswick-0 >/dev/null
    retry 30 fails_with 'disruption budget' may_evict keswick-1
    fails_with 'not ready: keswick-0\.' upgrade "$change"
    partition -D keswick-0
    check_cluster 3
    retry 60 may_evict keswick-1

    step "a node is down: no other node may be stopped"
    stop_node keswick-0
    retry 30 fails_with 'disruption budget' may_evict keswick-1
    may_evict "$(k get pod -l app.kubernetes.io/component=quorum -o jsonpath='{.items[0].metadata.name}')"
    fails_with 'not ready: keswick-0\.' upgrade "$change"
    helm upgrade keswick scripts/helm/keswick -n kms -f kms.yaml --dry-run=server --set allowLossOfMajority=true >/dev/null

    step "two nodes are down: the Service leads to the third for a minute"
    stop_node keswick-1
    until_quorum keswick-2 false
    local end=$((SECONDS + 60))
    while [ "$SECONDS" -lt "$end" ]; do has_first_key; sleep 1; done
    fails_with quorum kes key create second
    fails_with 'disruption budget' may_evict keswick-2
    start_node keswick-0
    start_node keswick-1
    check_cluster 3

    step "a wrong image: the next upgrade repairs it"
    upgrade 'image: {repository: registry.example.org/keswick, tag: missing}'
    retry 120 sh -c 'kubectl -n kms get pod keswick-2 | grep -i ImagePull'
    upgrade
    check_cluster 3

    step "the quorum pod is missing: an upgrade can't check the majority"
    k scale deployment/keswick-quorum --replicas=0 >/dev/null
    k wait --for=delete --timeout 2m pod -l app.kubernetes.io/component=quorum >/dev/null
    fails_with 'it is unknown whether' upgrade "$change"
    k scale deployment/keswick-quorum --replicas=1 >/dev/null

    step "all nodes are killed"
    pkill -KILL -f '^/kes server'
    check_cluster 3
}

scenario_scaling() {
    prepare_release
    install_release 3
    local three five
    three=$(voters)

    step "3 nodes become 5"
    upgrade 'replicas: 5'
    check_cluster 5
    five=$(voters)
    [ "$(head -n 3 <<<"$five")" = "$three" ]

    step "5 nodes become 3, but not if that loses the majority"
    stop_node keswick-0
    fails_with 'not ready: keswick-0\. The upgrade would also restart keswick-2' upgrade 'replicas: 3' 'config: {log: {error: debug}}'
    stop_node keswick-1
    fails_with 'pre-upgrade hooks failed' upgrade 'replicas: 3'
    start_node keswick-0
    start_node keswick-1
    check_cluster 5
    prints_exactly "$five" voters
    upgrade 'replicas: 3'
    k wait --for=delete --timeout 3m pod/keswick-{3,4} >/dev/null
    check_cluster 3
    prints_exactly "$three" voters

    step "3 nodes become 5 with the old volumes"
    upgrade 'replicas: 5'
    check_cluster 5
    [ "$(comm -12 <(voters) - <<<"$five")" = "$three" ]

    step "5 nodes become 1, and 3 by a rollback to the installation"
    upgrade 'replicas: 1'
    k wait --for=delete --timeout 3m pod/keswick-{1..4} >/dev/null
    check_cluster 1
    helm rollback keswick 1 -n kms >/dev/null
    check_cluster 3
}

scenario_recovery() {
    prepare_release
    step "certificates from an init container, and snapshots in a bucket"
    create_own_ca
    start_backup_store
    install_release 3 "$(init_container_settings)" "$(guide_settings '{env, config, snapshots: {enabled: false}}')"
    local members

    step "a volume is lost"
    members=$(voters)
    delete_claim data-keswick-1
    k delete pod keswick-1 >/dev/null
    retry 180 sh -c 'kubectl -n kms logs keswick-1 | grep "already belongs to a cluster"'
    fails_with 'condition not met' is_ready keswick-1
    retry 120 follow 'Replace a lost volume' 1
    check_cluster 3
    [ "$(comm -13 <(voters) - <<<"$members" | cut -d ' ' -f 1)" = keswick-1 ]

    step "uninstall, and install again"
    members=$(voters)
    helm uninstall keswick -n kms >/dev/null
    k wait --for=delete --timeout 3m pod -l app.kubernetes.io/component=node >/dev/null
    follow_guide '2. Start the nodes' 1 >/dev/null
    use_service
    check_cluster 3
    prints_exactly "$members" voters

    step "most volumes are lost"
    local title='When most volumes are lost'
    follow "$title" 1 >/dev/null
    commands "$manual" "$title" yaml >recover.yaml
    follow "$title" 2 | tee /logs/recover.log | grep '"last_entry"' >/dev/null
    sed -i '/args:/s/]$/, --alone]/' recover.yaml
    follow "$title" 2 | tee -a /logs/recover.log | grep 'do not start keswick-0, keswick-1' >/dev/null
    delete_claim data-keswick-0
    delete_claim data-keswick-1
    replicas=3 recovered=keswick-2 follow "$title" 3 >/dev/null
    check_cluster 3
    stop_backup_store
}

# Posts to a path of the Vault API at the Service.
vault() { curl --silent --show-error --fail-with-body --cacert tls.crt "$KES_SERVER/v1/$1" -d "${@:2}"; } # PATH BODY [OPTION...]

expired_dates='-not_before 20100101000000Z -not_after 20200101000000Z'
# Prints a self-signed certificate again, with dates in the past.
# shellcheck disable=SC2086 # the dates are four arguments
expired_copy() { openssl x509 -in "$1.crt" -key "$1.key" $expired_dates; } # NAME
# Replaces the pods, which then have expired certificates, as after years of running.
restart_with_expired_certificates() {
    k delete pod -l app.kubernetes.io/component=node >/dev/null
    k rollout status --timeout 10m statefulset/keswick >/dev/null
    retry 180 fails_with 'has expired' has_first_key
    fails_with "'What expires'" kes diagnose
}
set_secret() { k create secret generic "$@" --type kubernetes.io/tls --dry-run=client -o yaml | kubectl apply -f - >/dev/null 2>&1; }
trusts_nodes() { openssl s_client -connect keswick.kms.svc:7373 -CAfile ca.crt -verify_return_error </dev/null >/dev/null; }

scenario_certificates() {
    step "the certificate of the Secret expires"
    prepare_release
    install_release 1
    expired_copy tls >expired.crt
    mv expired.crt tls.crt
    set_secret keswick-tls --from-file tls.crt --from-file tls.key
    restart_with_expired_certificates
    follow 'Renew the Secret' 1
    follow 'Renew the Secret' 2 >/dev/null
    retry 300 has_first_key
    check_cluster 1

    step "the certificate of the init container expires"
    prepare_release
    create_own_ca
    # A file of the Secret can add other dates.
    # shellcheck disable=SC2016 # the container expands it
    install_release 1 "$(init_container_settings | sed 's|-days 3650|& $(cat /ca/dates \|\| true)|')"
    set_secret my-ca --from-file tls.crt=ca.crt --from-file tls.key=ca.key --from-literal "dates=$expired_dates"
    restart_with_expired_certificates
    set_secret my-ca --from-file tls.crt=ca.crt --from-file tls.key=ca.key --from-literal dates=
    k rollout restart statefulset/keswick >/dev/null
    check_cluster 1

    # The sandbox has no cert-manager. Like its Secret, this one has the renewed CA, whose key is the same.
    step "the exported CA expires"
    k patch secret keswick-tls -p "{\"data\": {\"ca.crt\": \"$(base64 -w 0 ca.crt)\"}}" >/dev/null
    expired_copy ca >expired.crt
    mv expired.crt ca.crt
    fails_with 'has expired' trusts_nodes
    follow 'Renew the Secret' 3
    trusts_nodes
    has_first_key
}

scenario_login() {
    prepare_release
    local settings jwt token secret
    settings=$(commands "$login_manual" 'With the Helm chart' yaml)
    install_release 3 "$settings"
    kes key create ceph-data
    eval "$(grep -o 'kes access grant ceph[^`]*' "$login_manual" | head -n 1)" >/dev/null
    kubectl create namespace rook-ceph >/dev/null
    kubectl -n rook-ceph create serviceaccount rook-ceph-rgw >/dev/null
    jwt=$(kubectl -n rook-ceph create token rook-ceph-rgw)
    token=$(vault auth/kubernetes/login "{\"role\": \"rgw\", \"jwt\": \"$jwt\"}" | jq -r .auth.client_token)
    for _ in {1..20}; do vault transit/datakey/plaintext/ceph-data '{}' -H "X-Vault-Token: $token" >/dev/null; done

    step "an upgrade keeps the token secret"
    secret=$(k get secret keswick-token -o 'jsonpath={.data}')
    upgrade "$settings"
    prints_exactly "$secret" k get secret keswick-token -o 'jsonpath={.data}'

    step "the nodes start again after the roles are removed"
    upgrade
    check_cluster 3
}

# Runs a command as the admin of the cluster that encrypts the Secrets.
# shellcheck source=/dev/null
outer() { (cd /data/outer && . kes-cluster/admin.env && "$@"); }

start_outer_nodes() {
    local node
    for node in 1 2 3; do daemon kes server --config "kes-cluster/node$node/config.yml"; done
    retry 120 is_healthy
}

start_provider() {
    local identity file
    kes init --nodes 3 --port 8373 >/dev/null
    outer start_outer_nodes
    identity=$(outer bash -euc "$(commands "$secrets_manual" 'Set it up')" | tail -n 1)
    commands "$secrets_manual" 'Set it up' yaml 1 | grep -o '/v1/.*' | jq -Rn '{allow: [inputs]}' | outer kes policy create --force kubernetes -
    outer kes policy assign kubernetes "$identity"
    outer env KES_API_KEY="$(cat kubernetes.apikey)" kes kubernetes-kms --key kubernetes --socket /run/kes-kms/kms.sock >/logs/provider.log 2>&1 &
    # The file ends with the provider `identity`. Put ours above it.
    file=$(commands "$secrets_manual" 'Set it up' yaml 2)
    {
        sed '$d' <<<"$file"
        commands "$secrets_manual" 'Set it up' yaml 3 | sed 's/^/  /'
        tail -n 1 <<<"$file"
    } >"$conf/encryption.yaml"
}

encrypt_existing_data() {
    local code
    code=$(commands "$secrets_manual" 'Encrypt existing data' sh 1) && bash -euc "$code"
}

scenario_secrets() {
    prepare_release
    etcdctl get --print-value-only /registry/secrets/kms/keswick-admin >stored
    grep -aq '^k8s:enc:kms:v2:keswick:' stored
    prints_exactly 0 grep -acF "$KES_API_KEY" stored

    step "the chart's root key is replaced only by a file that has one of its keys"
    uploaded_root_keys() { k get secret keswick-root-key -o jsonpath='{.data.root\.key}' | base64 -d; }
    mv root.key first.key
    kes cluster root-key new --out root.key >/dev/null
    if follow 'Rotate the root key' 1; then fail "a file without the present root key is accepted"; fi
    uploaded_root_keys | cmp - first.key
    cat first.key >>root.key
    follow 'Rotate the root key' 1 >/dev/null
    uploaded_root_keys | cmp - root.key

    step "a new API server reads Secrets from before the rotation of their key"
    outer kes cluster snapshot save before-rotation >/dev/null
    outer kes key rotate kubernetes >/dev/null
    restart_api_server
    [ "$(k get secret keswick-admin -o jsonpath='{.data.api-key}' | base64 -d)" = "$KES_API_KEY" ]
    retry 60 encrypt_existing_data

    step "Secrets are rescued after the restore of a snapshot from before the rotation"
    pkill -KILL -f '^kes server --config kes-cluster'
    rm -r /data/outer/kes-cluster/node?/data
    find /data/outer/kes-cluster -name '*.snapshot' -delete
    outer start_outer_nodes
    outer kes cluster snapshot restore before-rotation >/dev/null
    retry 180 grep 'the key ID went back' /logs/provider.log
    rewrite_secrets() {
        encrypt_existing_data &&
            ! etcdctl get --prefix /registry/secrets/ | grep -a 'kubernetes/[-0-9T:.Z]*/2' >/dev/null
    }
    retry 300 rewrite_secrets
    restart_api_server
    kubectl get secrets --all-namespaces >/dev/null

    step "without any KES server, only the readiness check of the provider fails"
    pkill -STOP -f '^kes server --config kes-cluster'
    retry 120 fails_with 'kms-providers failed' kubectl get --raw /readyz
    kubectl get --raw '/readyz?exclude=kms-providers' >/dev/null
    kubectl get --raw /livez >/dev/null
    pkill -CONT -f '^kes server --config kes-cluster'
    retry 120 kubectl get --raw /readyz
}

for scenario in "$@"; do
    declare -F "scenario_${scenario//-/_}" >/dev/null || { echo "no such scenario: $scenario" >&2 && exit 2; }
done
step "images"
build_images registry.example.org/keswick
step "the KMS provider and Kubernetes"
mkdir -p /data/outer /run/kes-kms "$conf"
cd /data/outer
start_provider
start_kubernetes
for scenario in "$@"; do
    step "scenario: $scenario"
    "scenario_${scenario//-/_}"
done
step "passed with $(kubelet --version) and Helm $(helm version --template '{{.Version}}')"
