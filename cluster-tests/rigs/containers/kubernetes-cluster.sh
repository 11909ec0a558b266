# Functions that start a Kubernetes of one machine inside the sandbox. Source it after checks.sh and engine.sh.
: "${KES_ISOLATED:?}" "${KES_SANDBOX:?}"
PATH=$PATH:/cache/kubernetes/bin
address=10.200.0.1 conf=/etc/kubernetes pki=/etc/kubernetes/pki

daemon() { "$@" >>"/logs/$1.log" 2>&1 & }

# Builds the image of scripts/Dockerfile under the name REPOSITORY, with the chart's version and `next` as tags. Adds
# the tag `released`, and stand-ins for the pause image and for the other images of the manual.
build_images() { # REPOSITORY
    local version program
    version=$(awk '/^appVersion/ { print $2 }' scripts/helm/keswick/Chart.yaml)
    start_docker --iptables=false --bridge=none
    docker build -q --network none -f scripts/Dockerfile -t "$1:$version" -t "$1:next" . >/dev/null
    tar -C /usr/bin -c busybox |
        docker import -c 'USER 65535' -c 'ENTRYPOINT ["/busybox", "sleep", "86400"]' - pause:sandbox >/dev/null
    docker tag base alpine/openssl
    printf 'FROM %s\nCOPY kes-released /kes\nENTRYPOINT ["/kes"]\n' "$1:next" | docker build -q -t "$1:released" -f - /data/bin >/dev/null
    stand_in minio:sandbox 'COPY minio /usr/bin/' 'ENTRYPOINT ["minio"]'
    mkdir -p /data/busybox/bin
    for program in sleep tar; do cp /usr/bin/busybox "/data/busybox/bin/$program"; done
    tar -C /data/busybox -c . | docker import - busybox:1.37 >/dev/null
    docker save -o /data/images.tar "$1" pause:sandbox alpine/openssl minio:sandbox busybox:1.37
    stop_docker
}

# Starts the API server, which encrypts Secrets as $conf/encryption.yaml says.
start_api_server() {
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address \
        --service-cluster-ip-range 10.96.0.0/16 --authorization-mode Node,RBAC --client-ca-file $pki/ca.crt \
        --tls-cert-file $pki/apiserver.crt --tls-private-key-file $pki/apiserver.key \
        --kubelet-client-certificate $pki/apiserver-kubelet-client.crt --kubelet-client-key $pki/apiserver-kubelet-client.key \
        --service-account-issuer sandbox --service-account-key-file $pki/sa.pub --service-account-signing-key-file $pki/sa.key \
        --encryption-provider-config $conf/encryption.yaml
    api_server_pid=$!
    retry 300 kubectl get --raw /readyz
}

restart_api_server() {
    kill -KILL "$api_server_pid"
    wait "$api_server_pid" 2>/dev/null || true
    start_api_server
}

start_kubernetes() {
    # Kubernetes needs a default route. This one leads to a bridge without ports.
    ip link add sandbox0 type bridge
    ip address add $address/24 dev sandbox0
    ip link set sandbox0 up
    ip route add default dev sandbox0
    start_control_plane
    start_kubelet
    start_dns
    create_volumes
    retry 180 kubectl wait --for=condition=Ready node/sandbox
}

start_control_plane() {
    local phase
    for phase in certs kubeconfig; do
        kubeadm init phase $phase all --apiserver-advertise-address $address \
            --kubernetes-version "$(kubeadm version -o short)" >>/logs/kubeadm.log 2>&1
    done
    install -D -m 600 $conf/super-admin.conf ~/.kube/config
    daemon etcd --data-dir /data/etcd --unsafe-no-fsync
    start_api_server
    daemon kube-controller-manager --kubeconfig $conf/controller-manager.conf --leader-elect=false --secure-port 0 \
        --use-service-account-credentials --service-account-private-key-file $pki/sa.key --root-ca-file $pki/ca.crt
    daemon kube-scheduler --kubeconfig $conf/scheduler.conf --leader-elect=false --secure-port 0
}

# Starts containerd, the kubelet and kube-proxy. None of them changes its priority with the OOM killer.
start_kubelet() {
    local setting file oom_score
    oom_score=$(cat /proc/self/oom_score_adj)
    mkdir -p /etc/cni/net.d /etc/containerd/hosts/_default
    echo 'server = "http://127.0.0.1:5000"' >/etc/containerd/hosts/_default/hosts.toml
    cat >/etc/cni/net.d/sandbox.conflist <<END
{"cniVersion": "1.0.0", "name": "sandbox", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/16"}}]}
END
    cat >/etc/containerd/config.toml <<END
version = 2
root = "/data/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:sandbox"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni" }
registry = { config_path = "/etc/containerd/hosts" }
END
    daemon containerd
    retry 120 ctr -n k8s.io images import /data/images.tar

    # The kubelet would change these settings for the whole machine. Give it private files that already have its values.
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} \
        kernel/{panic=10,panic_on_oops=1,keys/root_maxkeys=1000000,keys/root_maxbytes=25000000}; do
        file=$(mktemp)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    cat >$conf/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
protectKernelDefaults: true
oomScoreAdj: $oom_score
maxOpenFiles: $(ulimit -Hn)
authentication: { x509: { clientCAFile: $pki/ca.crt } }
authorization: { mode: AlwaysAllow }
clusterDNS: [$address]
clusterDomain: cluster.local
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 100Mi }
END
    daemon kubelet --config $conf/kubelet.yaml --kubeconfig $conf/kubelet.conf --root-dir /data/kubelet --node-ip $address
    daemon kube-proxy --kubeconfig ~/.kube/config --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 \
        --oom-score-adj "$oom_score"
}

# Starts CoreDNS with the cache times that kubeadm sets. Names outside the cluster do not exist.
start_dns() {
    cat >$conf/Corefile <<END
cluster.local {
    bind $address
    kubernetes {
        kubeconfig $HOME/.kube/config $(kubectl config current-context)
        ttl 30
    }
    cache 30
}
. {
    bind $address
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon coredns -conf $conf/Corefile
}

# Creates persistent volumes, each of which is a directory in /data/volumes with the name of the volume.
create_volumes() {
    local name
    for name in v{1..90}; do
        mkdir -p "/data/volumes/$name"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: $name }
spec:
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOnce]
  local: { path: /data/volumes/$name }
  nodeAffinity: { required: { nodeSelectorTerms: [matchFields: [{ key: metadata.name, operator: NotIn, values: [none] }]] } }
END
    done | kubectl create -f - >/dev/null
}
