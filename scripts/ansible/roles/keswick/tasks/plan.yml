---
- name: Change the cluster
  ansible.builtin.command:
    argv: "{{ kes_step + [kes_first_step] }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: kes_changes
  changed_when: kes_changes.stdout != ""
  when: kes_first_step != ""

- name: Check the access to the host
  ansible.builtin.ping:
  become: true
  when: not kes_is_continued

- name: Inspect the host
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'inspect.sh') }}"]
    expand_argument_vars: false
  become: true
  register: kes_inspected
  changed_when: false
  check_mode: false
  no_log: true

- name: Plan the changes
  ansible.builtin.command:
    argv: "{{ kes_step + ['plan'] }}"
    stdin: "{{ kes_request | to_json }}"
  vars:
    kes_reports: "{{ groups.kes | map('extract', hostvars) | map(attribute='kes_inspected.stdout', default='') }}"
    kes_request:
      job: "{{ kes_job }}"
      is_check: "{{ ansible_check_mode }}"
      keep: "{{ '' if kes_is_continued else kes_keep }}"
      package: "{{ kes_package_path }}"
      new_root_key: "{{ kes_new_root_key and kes_new_root_key | expanduser | realpath }}"
      hosts: "{{ dict(groups.kes | zip(kes_reports)) }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: kes_planned
  changed_when: false
  failed_when: false
  check_mode: false
  no_log: true

- name: Stop before any change
  ansible.builtin.fail:
    msg: "{{ kes_planned.stderr | default('Failed to run ' ~ kes_program ~ ' on this machine', true) }}"
  run_once: true
  when: kes_planned.rc != 0

- name: Show the notes
  ansible.builtin.debug:
    msg: "{{ kes_plan.notes }}"
  run_once: true
  when: kes_plan.notes != []

- name: Order the hosts, with the leader last
  ansible.builtin.add_host:
    name: "{{ item }}"
    groups: kes_in_order
  loop: "{{ kes_plan.order }}"
  changed_when: false
  when: not kes_is_continued
