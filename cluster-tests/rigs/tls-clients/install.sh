# Sets `pythons` to the paths of Python 3.11 and 3.13, which it installs from conda-forge below the target folder.
# Source it from the repository root.
. scripts/testing/conda.sh
pythons=()
for python_version in 3.11.17 3.13.16; do
    python_directory=$(conda_install "python-${python_version%.*}" "python=$python_version") || return
    pythons+=("$python_directory/python${python_version%.*}")
done
