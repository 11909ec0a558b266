---
- name: Upgrade the node
  ansible.builtin.include_tasks: upgrade.yml
  when: kes_job == "upgrade"

- name: Show the changes
  ansible.builtin.debug:
    msg: "{{ kes_host.summary }}"
  changed_when: true
  when: kes_host.summary != []

- name: Check that the backup has the new root key
  ansible.builtin.import_tasks: step.yml
  vars:
    kes_step_name: check-saved
  when: kes_plan.has_new_root_key and not (kes_without_backup | bool or ansible_check_mode)

- name: Make the changes
  ansible.builtin.include_tasks: change.yml
  when: kes_host.summary != [] and not ansible_check_mode
