# Replaces the root key. After an interruption, repeat the same command. See operate/root-key.md in the manual.
#
#     ansible-playbook -i kes-cluster/inventory.yml rotate-root-key.yml -e kes_new_root_key=FILE
---
- name: Give all nodes the new key
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: add-key

- name: Let all nodes prefer the new key
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_job: prefer-key
    kes_is_continued: true

- name: Encrypt the data again, and take the former key from the hosts
  ansible.builtin.import_playbook: roles/update-hosts.yml
  vars:
    kes_first_step: rotate
    kes_job: drop-former
    kes_is_continued: true

- name: Save the directory
  ansible.builtin.import_playbook: roles/update-services.yml
  vars:
    kes_first_stage: save
    kes_only_backup: true
