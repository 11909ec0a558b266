# Runs the file `kes_script` on the host, with `kes_input`. Input and output may contain secrets, so only errors are shown.
---
- name: Run {{ kes_script }}
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - "{{ lookup('ansible.builtin.file', 'ownership.sh') }}\n{{ lookup('ansible.builtin.file', kes_script) }}"
      - sh
      - "{{ kes_job }}"
    stdin: "{{ kes_input | default(omit) }}"
  become: true
  register: kes_ran
  changed_when: kes_script == "write.sh"
  failed_when: false
  ignore_unreachable: true
  any_errors_fatal: false # or ansible-core 2.14 stops before the next task reports the reason
  check_mode: false
  no_log: true

- name: Report a failure of {{ kes_script }}
  ansible.builtin.fail:
    msg: "{{ kes_ran.stderr | default(kes_ran.module_stderr, true) | default(kes_ran.msg, true) }}"
  when: kes_ran.rc | default(1) != 0
