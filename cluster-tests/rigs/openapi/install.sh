# Installs the Python packages of cluster-tests/rigs/openapi/check.sh below the target folder, unless they are installed. Source it from
# the repository root.
api_tools=${CARGO_TARGET_DIR:-$PWD/target}/api-tools
. scripts/testing/pip.sh
pip_install "$api_tools" cluster-tests/rigs/openapi/requirements.txt
