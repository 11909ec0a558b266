---
- name: Check that the other nodes are healthy
  ansible.builtin.command:
    argv: "{{ kes_step + ['check-others'] }}"
  delegate_to: localhost
  become: false
  changed_when: false

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Wait for the node
  ansible.builtin.import_tasks: restarted.yml
  when: kes_installed is changed # noqa: no-handler
