# Installs the Python packages of cluster-tests/rigs/openapi/check.sh below the target folder, unless they are installed. Source it from
# the repository root.
api_tools=${CARGO_TARGET_DIR:-$PWD/target}/api-tools
if ! cmp -s cluster-tests/rigs/openapi/requirements.txt "$api_tools/installed"; then
    scripts/testing/isolate.sh --write "$api_tools" python3 -m venv --clear "$api_tools"
    "$api_tools/bin/pip" install --quiet --requirement cluster-tests/rigs/openapi/requirements.txt
    cp cluster-tests/rigs/openapi/requirements.txt "$api_tools/installed"
fi
