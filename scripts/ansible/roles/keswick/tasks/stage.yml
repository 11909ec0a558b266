# Carries out `kes_stage`, and the stages that follow it. A host that fails gets `kes_error`, and takes no further part.
---
- name: Inspect the host
  when: kes_error is not defined
  block:
    - name: Inspect the host
      ansible.builtin.import_tasks: script.yml
      vars:
        kes_script: inspect-service.sh
        kes_job: "{{ kes_stage }}"
  rescue:
    - name: Note the failure
      ansible.builtin.set_fact:
        kes_error: "{{ ansible_failed_result.msg }}"

- name: Plan the stage {{ kes_stage }}
  ansible.builtin.command:
    argv: "{{ kes_step + ['plan-services'] }}"
    stdin: "{{ kes_request | to_json }}"
  vars:
    kes_request:
      stage: "{{ kes_stage }}"
      is_check: "{{ ansible_check_mode }}"
      may_restart: "{{ kes_restart_store | bool }}"
      may_be_outdated: "{{ kes_outdated_directory | bool }}"
      keeps_host_files: "{{ kes_keep == 'hosts' }}"
      are_nodes_empty: "{{ kes_stage == 'stop' and kes_node_plan.are_nodes_empty }}"
      package: "{{ kes_package_path }}"
      old_data_key: "{{ kes_old_data_key and kes_old_data_key | expanduser | realpath }}"
      dead: "{{ kes_dead }}"
      backup: "{{ dict(kes_backup_hosts | zip(kes_backup_hosts | map('extract', hostvars) | map(attribute='kes_ran.stdout', default=''))) }}"
      store: "{{ dict(kes_store_hosts | zip(kes_store_hosts | map('extract', hostvars) | map(attribute='kes_ran.stdout', default=''))) }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: kes_staged
  changed_when: false
  failed_when: false
  check_mode: false
  no_log: true

- name: Stop without a plan
  ansible.builtin.import_tasks: report.yml
  vars:
    kes_result: "{{ kes_staged }}"
  run_once: true
  any_errors_fatal: true

- name: Show the grants and notes
  ansible.builtin.debug:
    msg: "{{ kes_services.changes + kes_services.notes }}"
  changed_when: kes_services.changes != []
  run_once: true
  when: kes_services.changes + kes_services.notes != []

- name: Change the host
  when: inventory_hostname in kes_services.hosts
  ignore_unreachable: true
  block:
    - name: Change the host
      ansible.builtin.include_tasks: change-service.yml
  rescue:
    - name: Note the failure
      ansible.builtin.set_fact:
        kes_error: "{{ ansible_failed_result.msg }}"

# A failed host must not report the output of its last script.
- name: Note what follows
  ansible.builtin.set_fact:
    kes_stage: "{{ kes_services.next or '' }}"
    kes_refusal: "{{ kes_services.refusal or '' }}"
    kes_ran: {}

- name: Continue with the next stage
  ansible.builtin.include_tasks: stage.yml
  when: kes_stage != ""
