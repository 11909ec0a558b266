#!/usr/bin/env bash
# Renders the Helm chart, and validates the result against the Kubernetes schemas: cluster-tests/rigs/helm/check.sh
#
# Needs Go, Python and micromamba. cluster-tests/rigs/containers/kubernetes.sh runs the chart.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
cd "$here/../../.."
. cluster-tests/rigs/helm/install.sh
cd scripts/helm

# shellcheck source=cluster-tests/rigs/common/checks.sh
. "$here/../common/checks.sh"
work=$(mktemp -d)
isolate=$(realpath ../testing/isolate.sh)
trap '"$isolate" rm -rf "$work"' EXIT
# Keep Helm from reading the user's configuration or contacting the user's Kubernetes clusters.
export HELM_CONFIG_HOME=$work HELM_CACHE_HOME=$work HELM_DATA_HOME=$work KUBECONFIG=$work/none

step "tools"
"$HELM" version
module() { go mod download -json "$1" | sed -n 's/.*"Dir": "\(.*\)",*$/\1/p'; }
kubernetes=$(module k8s.io/kubernetes@v1.37.3)
oldest=$(module k8s.io/kubernetes@v1.30.14) # oldest version that the chart's `kubeVersion` allows
cert_manager=$(module github.com/cert-manager/cert-manager@v1.21.3)
prometheus=$(module github.com/prometheus-operator/prometheus-operator@v0.91.0)
crds=("$cert_manager"/deploy/crds/*certificates.yaml "$cert_manager"/deploy/crds/*_issuers.yaml
    "$prometheus"/example/prometheus-operator-crd/monitoring.coreos.com_servicemonitors.yaml)

step "manifests are valid"
identity=$(printf '%064d' 0)
cat >"$work/init.yaml" <<'YAML'
tls:
  source: init
  initContainers: [{ name: certificate, image: openssl, volumeMounts: [{ name: tls, mountPath: /tls }] }]
YAML
cat >"$work/pod.yaml" <<'YAML'
separateMachines: true
config: { audit: { file: { path: /var/log/kes/audit.jsonl } } }
volumeMounts: [{ name: ca, mountPath: /ca }]
pod:
  automountServiceAccountToken: true
  terminationGracePeriodSeconds: 5
  restartPolicy: Always
  initContainers: []
  volumes: [{ name: ca, secret: { secretName: ca } }]
  topologySpreadConstraints:
    - { topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule }
    - { topologyKey: kubernetes.io/hostname, maxSkew: 2, whenUnsatisfiable: DoNotSchedule }
YAML
count=0
while read -r options; do
    read -ra options <<<"$options"
    count=$((count + 1))
    echo "test$count: ${options[*]}"
    "$HELM" lint --strict --quiet --kube-version 1.37 keswick "${options[@]}"
    for upgrade in "" --is-upgrade; do
        "$HELM" template "test$count" keswick --kube-version 1.37 "${options[@]}" $upgrade
        echo ---
    done >>"$work/manifests.yaml"
done <<OPTIONS
--set replicas=3
--set replicas=1
--set replicas=5
--set replicas=7
--set tls.source=cert-manager
--set tls.source=cert-manager,tls.issuer.name=ca,tls.issuer.kind=ClusterIssuer,tls.dnsNames={kms.example.org}
--set rootKey.secret=a,admin.secret=b,tls.secret=c,tls.ca=ca.crt,admin.manageMembers=false
--set serviceMonitor.enabled=true,serviceMonitor.identity=$identity,serviceMonitor.labels.release=prometheus
--set storage.className=fast,networkPolicy=false,pod.priorityClassName=high,pod.volumes[0].name=x,pod.volumes[0].emptyDir.medium=Memory
--set snapshots.enabled=true,snapshots.className=slow
--set snapshots.enabled=true,snapshots.claim=backups
--set config.tls.auth=on,admin.manageMembers=false
--set login.roles.a.namespaces={n},login.roles.a.service_accounts={s},login.roles.a.policy=p
--set login.secret=own,config.transit.login.jwt.issuer=https://issuer.example.org
--values $work/init.yaml
--values $work/pod.yaml
OPTIONS
for version in "$kubernetes" "$oldest"; do
    "$helm_python/bin/python" "$here/schemas.py" "$version/api/openapi-spec/swagger.json" "${crds[@]}" <"$work/manifests.yaml"
done

step "values that cannot work are refused"
for values in replicas=2 replicas=0 tls.source=init serviceMonitor.enabled=true root_key.secret=x login.roles.a.policy=p config.cluster.id=ID; do
    if "$HELM" template test keswick --kube-version 1.37 --set "$values" >/dev/null 2>"$work/error"; then
        echo "accepted: $values" >&2
        exit 1
    fi
    grep -m 1 '^- at' "$work/error"
done

step "the user's settings reach the nodes"
render() { "$HELM" template test keswick --kube-version 1.37 --values "$work/pod.yaml" -s "templates/$1.yaml" "${@:2}"; }
for line in 'topologyKey: rack' 'minDomains: 7' 'mountPath: /ca' 'subPath: audit' 'automountServiceAccountToken: true'; do
    prints "$line" render statefulset
done
[ "$(render statefulset | grep -c topologyKey)" = 3 ] || fail "a spread constraint is missing or repeated"
diff <(render statefulset) <(render statefulset --set config.cluster.id=3ddb04574ef19d97cb5cc525a66cab63) || fail "the cluster ID restarts the nodes"

step "the audit log cannot fill the data volume"
prints 'size: "1073741824"' render config
prints 'size: "150000000"' render config --set storage.size=1.5G
rejects 'more than half' render config --set config.audit.file.keep.size=5GiB
prints 'size: 5GiB' render config --set 'config.audit.file.keep.size=5GiB,volumeMounts[0].mountPath=/var/log/kes'

step "the audit log is on unless it is switched off"
prints 'mode: best-effort' "$HELM" template test keswick --kube-version 1.37
! "$HELM" template test keswick --kube-version 1.37 --set audit.enabled=false | grep -q 'audit\.jsonl' || fail "the audit log stays on"

step "keswick.yaml is what the chart says"
cp -R . "$work/copy"
HELM=$HELM "$work/copy/render.sh"
diff keswick.yaml "$work/copy/keswick.yaml" || fail "keswick.yaml is outdated: run scripts/helm/render.sh"
