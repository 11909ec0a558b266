---
# Path of the .deb or .rpm package on this machine.
kes_package: ""
# Path of the file with the new root key, for rotate-root-key.yml.
kes_new_root_key: ""
# Whether a playbook may change MinIO's settings, and restart MinIO and its sidecars.
kes_restart_store: false
# Path of a file with the output of `kes key dek`, from the KES that MinIO uses before its move.
kes_old_data_key: ""
# Which side wins if a host has files that the directory has not deployed: "hosts" or "directory".
kes_keep: ""
# Names of the hosts that the playbooks leave out, separated by commas.
kes_dead_hosts: ""
# Name of a member whose data is lost. deploy.yml replaces it with the empty node on its host.
kes_replace: ""
# Whether deploy.yml may restart a node that still decrypts, or holds key shares, while the cluster is not healthy.
kes_restart_serving: false
# Whether a playbook may run although another copy of the directory has written the newest file in the backup folder.
kes_outdated_directory: false
# Whether the nodes may get a new root key that the backup folder lacks.
kes_without_backup: false
# Seconds to wait for a node or for the cluster.
kes_timeout: 120
# Seconds between two restarts. MinIO without a sidecar avoids a restarted node for that long.
kes_pause: 30
# The directory of `kes init`, and the program on this machine.
kes_directory: "{{ inventory_dir }}"
kes_program: kes

# See ../../update-hosts.yml and update-services.yml.
kes_first_step: ""
kes_is_continued: false
kes_is_last: true
