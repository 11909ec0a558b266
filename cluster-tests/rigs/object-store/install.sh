# Sets `minio`, `mc` and `weed` to the paths of MinIO, its client and SeaweedFS, which it installs from conda-forge below
# the target folder. Source it from the repository root. MinIO and mc are AGPL: the tests only run them.
. scripts/testing/conda.sh
object_stores=$(conda_install object-stores \
    minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41 seaweedfs=4.18) || return
# shellcheck disable=SC2034 # The script that sources this file uses them.
minio=$object_stores/minio mc=$object_stores/mc weed=$object_stores/weed
