---
- name: Check the release of Ansible
  ansible.builtin.fail:
    msg: These playbooks need ansible-core 2.14 or newer, but this is {{ ansible_version.full }}.
  run_once: true
  when: (ansible_version.major, ansible_version.minor) < (2, 14)

- name: Check that a host is left
  ansible.builtin.fail:
    msg: kes_dead_hosts names all hosts.
  run_once: true
  when: groups.kes | difference(kes_dead) == []

- name: Leave out the dead hosts
  ansible.builtin.meta: end_host
  when: inventory_hostname in kes_dead

- name: Change the cluster
  ansible.builtin.import_tasks: step.yml
  vars:
    kes_step_name: "{{ kes_first_step }}"
  run_once: true
  when: kes_first_step != ""

- name: Keep the changes for the final report
  ansible.builtin.set_fact:
    kes_changes: "{{ kes_stepped }}"
  run_once: true
  when: kes_first_step == "restore"

- name: Check the access to the host
  ansible.builtin.ping:
  become: true
  register: kes_pinged
  ignore_unreachable: true
  any_errors_fatal: false # or ansible-core 2.14 stops before the next task reports the reason
  when: not kes_is_continued

- name: Stop for a host that does not respond
  ansible.builtin.fail:
    msg: >-
      {{ kes_pinged.msg | trim }}. Nothing was changed.
      {% if 'Host key verification failed' in kes_pinged.msg -%}
      If you have reinstalled this host, run 'ssh-keygen -R {{ ansible_host | default(inventory_hostname) }}', and log in once
      to accept its new ssh host key.
      {%- else -%}
      If this host is dead, deploy.yml can leave it out:
      add '-e kes_dead_hosts={{ (kes_dead + [inventory_hostname]) | join(',') }}'.
      For a restore on other hosts, repeat 'kes init --from' with '--hosts'.
      {%- endif %}
  when: kes_pinged is unreachable

- name: Inspect the host
  ansible.builtin.import_tasks: script.yml
  vars:
    kes_script: inspect.sh

- name: Plan the changes
  ansible.builtin.command:
    argv: "{{ kes_step + ['plan'] }}"
    stdin: "{{ kes_request | to_json }}"
  vars:
    kes_reports: "{{ groups.kes | map('extract', hostvars) | map(attribute='kes_ran.stdout', default='') }}"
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
    msg: "{{ kes_planned.stderr | default('Failed to run ' ~ kes_program ~ ' on this machine: ' ~ kes_planned.msg, true) }}"
  run_once: true
  when: kes_planned.rc | default(1) != 0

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
