---
- name: Wait until the node serves again
  ansible.builtin.command:
    argv: "{{ kes_step + ['await-restart'] }}"
  delegate_to: localhost
  become: false
  changed_when: false

- name: Let the clients return to the node
  ansible.builtin.wait_for:
    timeout: "{{ kes_pause }}"
  when: kes_pause | int > 0 and inventory_hostname != kes_plan.order | last
