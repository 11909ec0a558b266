# Installs the clients of cluster-tests/rigs/signing/check.sh below the target folder, unless they are installed. Source it from
# the repository root.
. scripts/testing/conda.sh
. scripts/testing/pip.sh
signing_tools=${CARGO_TARGET_DIR:-$PWD/target}/signing-tools
pip_install "$signing_tools" cluster-tests/rigs/signing/requirements.txt
# shellcheck disable=SC2034 # used by check.sh
cosign_directory=$(conda_install cosign cosign=3.0.4)
