# The .deb and .rpm packages. scripts/release.sh and scripts/packages.sh set the variables.
name: keswick
arch: ${ARCH}
version: ${VERSION}
release: "1"
section: admin
priority: optional
maintainer: ${MAINTAINER}
description: |
  clustered key management server for object storage
  A drop-in replacement for MinIO KES: the same HTTP API, configuration file,
  stored keys and command line. Keys are in files, in a replicated cluster, or
  in an external keystore such as HashiCorp Vault.
license: Apache-2.0
umask: 0o022

contents:
  - src: ${FILES}/kes
    dst: /usr/bin/kes
    expand: true
    file_info:
      mode: 0755
  # postinstall.sh copies this unit to /usr/lib/systemd/system, unless MinIO KES has its own kes.service there.
  - src: ${FILES}/kes.service
    dst: /usr/share/keswick/kes.service
    expand: true
  - src: ${FILES}/ansible/roles/keswick/files/ownership.sh
    dst: /usr/share/keswick/ownership.sh
    expand: true
  - src: ${FILES}/kes-sidecar@.service
    dst: /usr/lib/systemd/system/kes-sidecar@.service
    expand: true
  - src: ${FILES}/kes-backup.service
    dst: /usr/lib/systemd/system/kes-backup.service
    expand: true
  - src: ${FILES}/kes-backup.timer
    dst: /usr/lib/systemd/system/kes-backup.timer
    expand: true
  - src: ${FILES}/kes-backup-prune.service
    dst: /usr/lib/systemd/system/kes-backup-prune.service
    expand: true
  - src: ${FILES}/kes-backup-prune.timer
    dst: /usr/lib/systemd/system/kes-backup-prune.timer
    expand: true
  # The server reads its copy in /etc/kes, which postinstall.sh makes.
  - src: ${FILES}/config.yml
    dst: /usr/share/keswick/config.yml
    expand: true
  - src: ${FILES}/read-snapshot.py
    dst: /usr/share/keswick/read-snapshot.py
    expand: true
    file_info:
      mode: 0755
  - src: ${FILES}/ansible/
    dst: /usr/share/keswick/ansible/
    type: tree
    expand: true
  - src: ${FILES}/man/
    dst: /usr/share/man/man1/
    expand: true
  - src: ${FILES}/completions/kes.bash
    dst: /usr/share/bash-completion/completions/kes
    expand: true
  - src: ${FILES}/completions/_kes
    dst: /usr/share/zsh/vendor-completions/_kes
    expand: true
    packager: deb
  - src: ${FILES}/completions/_kes
    dst: /usr/share/zsh/site-functions/_kes
    expand: true
    packager: rpm
  - src: ${FILES}/completions/kes.fish
    dst: /usr/share/fish/vendor_completions.d/kes.fish
    expand: true
  - src: ${FILES}/doc/
    dst: /usr/share/doc/keswick/
    type: tree
    expand: true
  - src: ${DEBIAN_FILES}/copyright
    dst: /usr/share/doc/keswick/copyright
    expand: true
    packager: deb
  - src: ${DEBIAN_FILES}/changelog.Debian.gz
    dst: /usr/share/doc/keswick/changelog.Debian.gz
    expand: true
    packager: deb
  - src: ${FILES}/LICENSE
    dst: /usr/share/licenses/keswick/LICENSE
    expand: true
    packager: rpm

scripts:
  preinstall: scripts/packages/preinstall.sh
  preremove: scripts/packages/preremove.sh
  postremove: scripts/packages/postremove.sh

# Only read-snapshot.py needs these packages.
suggests:
  - python3
  - python3-cryptography

overrides:
  deb:
    depends:
      - libc6 (>= ${GLIBC})
      - passwd
    recommends:
      - ca-certificates
    scripts:
      postinstall: scripts/packages/postinstall.sh
  rpm:
    depends:
      - glibc >= ${GLIBC}
      - /usr/sbin/useradd

rpm:
  group: System Environment/Daemons
  buildhost: localhost
  # rpm removes the files of the former release after `postinstall`, and before `posttrans`.
  scripts:
    posttrans: scripts/packages/postinstall.sh
  compression: xz
deb:
  compression: xz
