# Makes the nodes equal to a directory of `kes init --hosts`, and sets up the backup job and MinIO. See guide/production.md and
# deploy/cluster.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml deploy.yml [-e kes_package=FILE] [-e kes_restart_store=true] [--check]
---
- name: Deploy the files
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: deploy

- name: Add the new nodes, and deploy the cluster's ID
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_first_step: complete
    kes_job: deploy
    kes_is_continued: true

- name: Set up the backup job and MinIO
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: backup
