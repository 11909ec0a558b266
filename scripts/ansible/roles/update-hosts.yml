# One pass over the hosts, which the playbooks import. `kes cluster deploy-step` makes all decisions.
#
#     kes_job            what to plan
#     kes_first_step     a step of the whole cluster that comes first, if any
#     kes_is_continued   whether the pass depends on an earlier one, so that `--check` can't predict it
---
- name: Refuse an outdated directory
  ansible.builtin.import_playbook: update-services.yml
  vars:
    kes_first_stage: check
    kes_only_backup: true
    kes_is_last: false
  when: not kes_is_continued

- name: Compare the hosts with the directory
  hosts: kes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Plan
      ansible.builtin.import_role:
        name: keswick
        tasks_from: plan
      when: not (ansible_check_mode and kes_is_continued)

- name: Save the directory before the hosts get its files
  ansible.builtin.import_playbook: update-services.yml
  vars:
    kes_first_stage: before-change
    kes_only_backup: true
    kes_is_last: false
  when: kes_job != "upgrade" and not ansible_check_mode

- name: Change one host after the other
  hosts: kes_in_order
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  tasks:
    - name: Change the host
      ansible.builtin.import_role:
        name: keswick
      when: not (ansible_check_mode and kes_is_continued)
