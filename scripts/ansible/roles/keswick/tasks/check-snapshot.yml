---
- name: Compare the snapshot with the one that 'kes init' has checked
  ansible.builtin.import_tasks: step.yml
  vars:
    kes_step_name: describe-restore
  run_once: true
  check_mode: false

- name: Keep the text for the final report
  ansible.builtin.set_fact:
    kes_restore: "{{ kes_stepped }}"
  run_once: true
