---
- name: Check that the other nodes are healthy
  ansible.builtin.import_tasks: step.yml
  vars:
    kes_step_name: check-others

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Wait for the node
  ansible.builtin.import_tasks: restarted.yml
  when: kes_installed is changed # noqa: no-handler
