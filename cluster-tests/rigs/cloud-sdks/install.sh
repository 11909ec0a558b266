# Installs the SDKs of cluster-tests/rigs/cloud-sdks/check.sh below the target folder, unless they are installed. Source it from the
# repository root.
cloud_sdk_tools=${CARGO_TARGET_DIR:-$PWD/target}/cloud-sdks
if ! cmp -s cluster-tests/rigs/cloud-sdks/requirements.txt "$cloud_sdk_tools/installed"; then
    scripts/testing/isolate.sh --write "$cloud_sdk_tools" python3 -m venv --clear "$cloud_sdk_tools"
    "$cloud_sdk_tools/bin/pip" install --quiet --requirement cluster-tests/rigs/cloud-sdks/requirements.txt
    cp cluster-tests/rigs/cloud-sdks/requirements.txt "$cloud_sdk_tools/installed"
fi
