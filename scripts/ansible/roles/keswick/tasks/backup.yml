---
- name: Check the credentials
  ansible.builtin.fail:
    msg: >-
      {{ kes_access_path }} is missing, or not meant for this job. Run
      'kes access grant backup --preset backup --service-dir /etc/kes-access/backup'.
  when: >-
    (kes_access_path ~ '/service.env') is not file
    or lookup('ansible.builtin.file', kes_access_path ~ '/service.env') is not search('KES_SERVICE_DIR=.?/etc/kes-access/backup.?$', multiline=true)

- name: Inspect the host
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - |
        [ ! -e /etc/kes/root.key ] && [ ! -e /var/lib/kes/data ] || echo node
        [ ! -e /usr/lib/systemd/system/kes-backup.timer ] || echo timer
  become: true
  register: kes_found
  changed_when: false
  check_mode: false

- name: Stop for a node
  ansible.builtin.fail:
    msg: This host has a root key or a node's data. Choose a machine that is not lost with the cluster, and keeps no root key.
  when: "'node' in kes_found.stdout_lines"

- name: Stop without a package
  ansible.builtin.fail:
    msg: Name the .deb or .rpm package with '-e kes_package=FILE'.
  when: "'timer' not in kes_found.stdout_lines and kes_package == ''"

- name: Stop before the changes
  ansible.builtin.meta: end_host
  when: ansible_check_mode

- name: Install the package
  ansible.builtin.include_tasks: package.yml
  vars:
    kes_plan: { oldest_release: "0" }
  when: kes_package != ""

# The module `copy` would put the API key into a temporary file.
- name: Install the credentials
  ansible.builtin.command:
    argv:
      - sh
      - -euc
      - |
        content=$(cat)
        [ "$content" != "$(cat "$1" 2>/dev/null)" ] || exit 0
        printf '%s\n' "$content" | install -D -o kes -g kes -m 0600 /dev/stdin "$1.new"
        mv "$1.new" "$1"
        echo changed
      - sh
      - /etc/kes-access/backup/{{ item | basename }}
    stdin: "{{ lookup('ansible.builtin.file', item) }}"
  loop: "{{ query('ansible.builtin.fileglob', kes_access_path ~ '/*') }}"
  become: true
  register: kes_written
  changed_when: kes_written.stdout != ""
  no_log: true

- name: Start the timer
  ansible.builtin.systemd:
    name: kes-backup.timer
    state: started
    enabled: true
  become: true

- name: Run the job
  ansible.builtin.command:
    argv: [sh, -c, systemctl start kes-backup.service || ! journalctl --unit kes-backup --lines 4 --output cat >&2]
  become: true
  changed_when: false
  register: kes_job_run
  failed_when: false

- name: Check the job
  ansible.builtin.import_tasks: report.yml
  vars:
    kes_result: "{{ kes_job_run }}"
