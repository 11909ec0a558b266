#!/usr/bin/env bash
# Checks that a cluster exports complete traces to a real Jaeger: cluster-tests/rigs/jaeger/check.sh [KES] [JAEGER] [SVG]
#
# Starts Jaeger and a three-node cluster, and creates a key through each node with a known `traceparent`. Then fetches
# each trace from Jaeger's API, and checks that it is a single tree with spans from all nodes.
# Without JAEGER, cluster-tests/rigs/jaeger/build.sh builds the binary. With SVG, a trace is drawn into that file.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] ||
    exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches \
        --write "$(cd "$(dirname "$0")/../../.." && dirname "$(realpath -m "${3:-/tmp/none}")")" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
top=$PWD
kes=$(realpath "${1:-${CARGO_TARGET_DIR:-target}/debug/kes}")
jaeger=${2:-}
svg=${3:-}
[ -z "$svg" ] || svg=$(realpath -m "$svg")

[ -n "$jaeger" ] || jaeger=$(bash cluster-tests/rigs/jaeger/build.sh)
jaeger=$(realpath "$jaeger")

. cluster-tests/rigs/common/workspace.sh

"$jaeger" >"$work/jaeger.log" 2>&1 &
retry 120 curl -sf http://127.0.0.1:16686/api/services

export OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4317 OTEL_METRICS_EXPORTER=none OTEL_TRACES_SAMPLER=parentbased_always_off
first=$((20000 + $$ % 1000 * 10))
mkdir "$work/cluster"
# Create the admin identity as a certificate too, for curl: `kes` can't set the `traceparent` header.
"$kes" identity new --key "$work/admin.key" --cert "$work/admin.crt" >/dev/null
"$kes" identity "$work/admin.key" >"$work/cluster/admin-apikey.txt"
# Let dev-cluster.sh run the nodes, so that one test covers this use of it.
DEV_CLUSTER_PORT=$first KES=$kes bash scripts/dev-cluster.sh "$work/cluster" >"$work/cluster.log" 2>&1 &
retry 120 grep -q "Three nodes are one cluster" "$work/cluster.log"

export KES_API_KEY SSL_CERT_FILE=$work/cluster/server.crt
KES_API_KEY=$(cat "$work/cluster/admin-apikey.txt")
trace=$(head -c 16 /dev/urandom | od -An -tx1 | tr -d ' \n')
for node in 0 1 2; do
    curl -sf --cacert "$SSL_CERT_FILE" --key "$work/admin.key" --cert "$work/admin.crt" \
        -H "traceparent: 00-${trace%?}$node-00f067aa0ba902b7-01" -X POST \
        "https://127.0.0.1:$((first + 10 * node))/v1/key/create/traced-$node"
done

# Check the three traces. One request went to the leader, and the two followers must have forwarded theirs.
python3 - "$trace" "$svg" "$top/cluster-tests/rigs/jaeger/trace-svg.py" <<'EOF'
import json, subprocess, sys, time, urllib.request

trace, svg, draw = sys.argv[1:]
WANTED = {"raft.append", "raft.commit", "raft.apply"}


def fetch(node):
    url = f"http://127.0.0.1:16686/api/traces/{trace[:-1]}{node}"
    try:
        return json.load(urllib.request.urlopen(url))
    except OSError:
        return {"data": []}


def judge(answer):
    if not answer["data"]:
        return "there is no trace"
    found = answer["data"][0]
    ids = {span["spanID"] for span in found["spans"]}
    orphans = [span["operationName"] for span in found["spans"]
               if not any(ref["spanID"] in ids for ref in span["references"])]
    if len(orphans) != 1 or not orphans[0].startswith("POST /v1/key/create"):
        return f"not one tree: {orphans}"
    steps = {}
    for span in found["spans"]:
        tags = {tag["key"]: tag["value"] for tag in found["processes"][span["processID"]]["tags"]}
        steps.setdefault(tags.get("service.instance.id"), set()).add(span["operationName"])
    lacking = [node for node in ("node1", "node2", "node3") if not WANTED <= steps.get(node, set())]
    return f"spans are missing of {lacking}: {steps}" if lacking else None


deadline = time.monotonic() + 30
forwarded = 0
for node in range(3):
    while (problem := judge(answer := fetch(node))) and time.monotonic() < deadline:
        time.sleep(0.2)
    if problem:
        sys.exit(f"trace of the create at node{node + 1}: {problem}")
    spans = answer["data"][0]["spans"]
    is_forwarded = any(span["operationName"].endswith("/Propose") for span in spans)
    print(f"node{node + 1}: one tree of {len(spans)} spans of three nodes, forwarded: {is_forwarded}")
    forwarded += is_forwarded
    if is_forwarded and svg:
        drawn = subprocess.run([sys.executable, draw], input=json.dumps(answer), text=True, capture_output=True, check=True)
        open(svg, "w").write(drawn.stdout)
if forwarded != 2:
    sys.exit(f"{forwarded} of 3 creates were forwarded to the leader")
EOF
