# Stops with the error of the command in `kes_result`. A failed command would show its arguments and all its output as well.
---
- name: Report a failure
  ansible.builtin.fail:
    msg: "{{ kes_result.stderr_lines | default([]) | reject('match', 'Waiting') | join(' ') or kes_result.msg }}"
  when: kes_result is not skipped and kes_result.rc | default(1) != 0
