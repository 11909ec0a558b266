# Stops MinIO, installs the nodes, and restores the snapshot that `kes init --snapshot` has checked. After a failure, repeat the same
# command. See guide/restore.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml restore.yml -e kes_package=FILE
---
- name: Refuse an outdated directory
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: check
    kes_only_backup: true
    kes_is_last: false

- name: Check the snapshot
  hosts: kes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the snapshot
      ansible.builtin.import_role:
        name: keswick
        tasks_from: check-snapshot

    - name: Find out whether the nodes are empty
      ansible.builtin.import_role:
        name: keswick
        tasks_from: plan
      vars:
        kes_job: deploy

- name: Stop MinIO
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: stop
    kes_is_last: false

- name: Start an empty cluster
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: deploy

- name: Restore the snapshot, and deploy the cluster's ID
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_first_step: restore
    kes_job: deploy
    kes_is_continued: true

- name: Save the directory
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: save
    kes_only_backup: true
    kes_is_last: false

- name: Report the restore
  hosts: kes
  gather_facts: false
  tasks:
    - name: Show what is left to do
      ansible.builtin.debug:
        msg: "{{ kes_changes.stdout_lines + kes_changes.stderr_lines | reject('match', 'Waiting') | list + kes_restore.stdout_lines }}"
      run_once: true
      when: not ansible_check_mode

- name: Report the hosts that were left out
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: ""
    kes_error_prefix: "The cluster is restored, so go on with the guide. But this host was left out: "
