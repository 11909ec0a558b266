# Installs Helm and the Python packages of check.sh below the target folder. Source it from the repository root.
. scripts/testing/conda.sh
. scripts/testing/pip.sh
HELM=${HELM:-$(conda_install helm kubernetes-helm=3.19.0)/helm}
helm_python=$(realpath -m "${CARGO_TARGET_DIR:-target}")/helm/python
pip_install "$helm_python" cluster-tests/rigs/helm/requirements.txt
