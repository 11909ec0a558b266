# Runs the backup job, and installs another release on one host after the other. See guide/run.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml upgrade.yml -e kes_package=FILE [-e kes_restart_store=true]
---
- name: Run the backup job
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: before-upgrade

- name: Upgrade the nodes
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: upgrade

- name: Upgrade the backup job and the sidecars
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: upgrade
    kes_batch: 1
