# Lets a machine that is no node run `kes backup` every minute. Repeat it after each change of `backup-access`. See
# operate/backup.md in the manual.
#
#     ansible-playbook -i HOST, backup.yml [-e kes_package=FILE] [-e kes_access=DIRECTORY]
---
- name: Set up the backup job
  hosts: all
  gather_facts: false
  tasks:
    - name: Set up the backup job
      ansible.builtin.import_role:
        name: keswick
        tasks_from: backup
