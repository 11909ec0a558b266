# Installs the SDKs of cluster-tests/rigs/cloud-sdks/check.sh below the target folder, unless they are installed. Source it from the
# repository root.
cloud_sdk_tools=${CARGO_TARGET_DIR:-$PWD/target}/cloud-sdks
. scripts/testing/pip.sh
pip_install "$cloud_sdk_tools" cluster-tests/rigs/cloud-sdks/requirements.txt
