---
- name: Leave out the dead hosts
  ansible.builtin.meta: end_host
  when: inventory_hostname in kes_dead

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
      {{ ([kes_error | trim] if kes_error is defined and kes_first_stage != 'stop' else [])
      + ([kes_refusal] if kes_refusal and inventory_hostname == ansible_play_batch | last else []) }}
  any_errors_fatal: true
  when: kes_failures != []
