# Source this file after steps.sh, with a release of kube-apiserver in `version`. Starts etcd, and defines `kubectl` for the
# admin and the command `api_server`. The API server also knows a person, whose token is `alice-token`.
programs=${clients:?}/kube-apiserver-${version:?}/bin etcd=http://127.0.0.1:2379
daemon etcd etcd --data-dir etcd --listen-client-urls $etcd --advertise-client-urls $etcd
printf '%s\n' token,admin,admin,system:masters alice-token,alice,alice >tokens.csv
openssl genrsa -out accounts.key 2048
# shellcheck disable=SC2034 # The caller uses it.
api_server=(
    "$programs/kube-apiserver" --etcd-servers "$etcd" --authorization-mode RBAC
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none --cert-dir certificates
    --token-auth-file tokens.csv --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://127.0.0.1:6443
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
)
kubectl() {
    client "$programs/kubectl" --server https://127.0.0.1:6443 --certificate-authority certificates/apiserver.crt \
        --token token "$@"
}
