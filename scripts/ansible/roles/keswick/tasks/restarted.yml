---
- name: Wait until the node serves again
  ansible.builtin.import_tasks: step.yml
  vars:
    kes_step_name: await-restart

- name: Let the clients return to the node
  ansible.builtin.wait_for:
    timeout: "{{ kes_pause }}"
  when: kes_pause | int > 0 and inventory_hostname != kes_plan.order | last
