# Installs Ansible, and sets `ansible` to the folder of its programs. Source it from the repository root.
. scripts/testing/pip.sh
ansible=$(realpath -m "${CARGO_TARGET_DIR:-target}")/ansible/bin
pip_install "${ansible%/bin}" cluster-tests/rigs/ansible/requirements.txt
