---
- name: Upgrade the node
  ansible.builtin.include_tasks: upgrade.yml
  when: kes_job == "upgrade"

- name: Show the changes
  ansible.builtin.debug:
    msg: "{{ kes_host.summary }}"
  changed_when: true
  when: kes_host.summary != []

- name: Make the changes
  ansible.builtin.include_tasks: change.yml
  when: kes_host.summary != [] and not ansible_check_mode
