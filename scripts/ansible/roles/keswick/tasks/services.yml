---
- name: Leave out the dead hosts
  ansible.builtin.meta: end_host
  when: inventory_hostname in kes_dead

# The scripts hide their output, and with it the reason for a failed connection.
- name: Check the access to the host
  ansible.builtin.ping:
  become: true
  register: kes_pinged
  ignore_unreachable: true
  ignore_errors: true
  when: kes_error is not defined

- name: Note a host that does not respond
  ansible.builtin.set_fact:
    kes_error: "{{ kes_pinged.msg | trim }}. To leave this host out, add '-e kes_dead_hosts={{ inventory_hostname }}'"
  when: kes_pinged is unreachable or kes_pinged is failed

- name: Choose the first stage
  ansible.builtin.set_fact:
    kes_stage: "{{ kes_first_stage }}"
    kes_refusal: ""

- name: Carry out the stages
  ansible.builtin.include_tasks: stage.yml
  when: kes_stage != ""

- name: Report what has failed
  ansible.builtin.fail:
    msg: "{{ kes_failures | join('. ') }}"
  vars:
    kes_failures: >-
      {{ ([kes_error_prefix | default('') ~ kes_error | trim] if kes_error is defined and kes_is_last else [])
      + ([kes_refusal] if kes_refusal and inventory_hostname == ansible_play_batch | last else []) }}
  any_errors_fatal: true
  when: kes_failures != []
