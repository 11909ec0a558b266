# Installs another release on one node after the other. See guide/run.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml upgrade.yml -e kes_package=FILE
---
- name: Upgrade the nodes
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: upgrade
