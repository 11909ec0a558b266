# Makes the hosts equal to a directory of `kes init --hosts`. See guide/production.md and deploy/cluster.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml deploy.yml [-e kes_package=FILE] [-e kes_replace=NAME] [--check]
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
