# Configuration of the Keswick server.
# For a new installation, replace this file with the one that `kes init` writes: /usr/share/doc/keswick/start/installation.md

# All settings: /usr/share/doc/keswick/reference/configuration.md
# Check a change:  sudo -u kes kes server --config /etc/kes/config.yml --check
# Apply a change:  sudo systemctl reload kes

version: v1
address: 0.0.0.0:7373

admin:
  # Identity that may do everything, printed by `kes identity of <API key>`.
  identity: disabled

tls:
  # sudo -u kes kes identity new --p256 --key /etc/kes/server.key --cert /etc/kes/server.crt --dns kes.example.org --expiry 3650d
  key: /etc/kes/server.key
  cert: /etc/kes/server.crt

# What clients may do that are not the admin.
#policy:
#  my-app:
#    allow:
#    - /v1/key/create/my-app*
#    - /v1/key/generate/my-app*
#    - /v1/key/decrypt/my-app*
#    identities:
#    - 3ecfcdf38fcbe141ae26a1030f81e96b753365a46760ae6b578698a97c59fd22

# Where keys are stored: here, in files that are NOT encrypted. Use an encrypted disk, or one of the sections below.
keystore:
  fs:
    path: /var/lib/kes/keys

# Files that are encrypted with a master key:
#   sudo -u kes sh -c 'umask 077; set -C; head -c 32 /dev/urandom >/etc/kes/master.key'
#keystore:
#  encryptedfs:
#    path: /var/lib/kes/encrypted-keys
#    masterKeyPath: /etc/kes/master.key
#    masterKeyCipher: AES256

# A cluster, in place of `keystore`: /usr/share/doc/keswick/guide/production.md
#cluster:
#  name: node1
#  path: /var/lib/kes/data
#  root_key:
#    file: /etc/kes/root.key
#  members:
#    node1: node1.example.org:7374
#    node2: node2.example.org:7374
#    node3: node3.example.org:7374
#  snapshots:                      # mount another volume there: /usr/share/doc/keswick/operate/backup.md
#    directory: /var/backups/kes

# A signed record of every request: /usr/share/doc/keswick/operate/audit.md
#audit:
#  file:
#    path: /var/log/kes/audit.jsonl
