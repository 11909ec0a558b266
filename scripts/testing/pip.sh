# Installs Python packages. Source it from the repository root.

# Installs the packages of a requirements file in a virtual environment, unless it has them.
pip_install() { # DIRECTORY REQUIREMENTS
    ! cmp -s "$2" "$1/installed" || return 0
    scripts/testing/isolate.sh --write "$1" python3 -m venv --clear "$1"
    "$1/bin/pip" install --quiet --requirement "$2"
    cp "$2" "$1/installed"
}
