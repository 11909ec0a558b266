# Sets `mdbook` to the path of mdBook, which it installs from conda-forge below the target folder. Without micromamba,
# it uses an earlier installation or looks in PATH. `mdbook` is empty if both fail. Source it from the repository root.
. scripts/testing/conda.sh
mdbook_version=0.5.2
# shellcheck disable=SC2034 # The script that sources this file uses `mdbook`.
if command -v micromamba >/dev/null; then
    mdbook=$(conda_install mdbook "mdbook=$mdbook_version")/mdbook || return
else
    mdbook=$(conda_install mdbook "mdbook=$mdbook_version" 2>/dev/null)/mdbook || mdbook=$(command -v mdbook || true)
fi
