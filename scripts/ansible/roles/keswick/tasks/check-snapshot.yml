---
- name: Compare the snapshot with the one that 'kes init' has checked
  ansible.builtin.command:
    argv: "{{ kes_step + ['describe-restore'] }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: kes_restore
  changed_when: false
  check_mode: false
