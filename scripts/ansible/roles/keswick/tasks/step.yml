# Runs `kes cluster deploy-step` with `kes_step_name` on this machine. The result is in `kes_stepped`.
---
- name: Run the step {{ kes_step_name }}
  ansible.builtin.command:
    argv: "{{ kes_step + [kes_step_name] }}"
  delegate_to: localhost
  become: false
  register: kes_stepped
  changed_when: kes_step_name == "reload" or (kes_step_name == kes_first_step and kes_stepped.stdout | default("") != "")
  failed_when: false

- name: Check the step
  ansible.builtin.import_tasks: report.yml
  vars:
    kes_result: "{{ kes_stepped }}"
