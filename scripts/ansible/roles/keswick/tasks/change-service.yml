---
- name: Stop for a host that cannot be set up
  ansible.builtin.fail:
    msg: "{{ kes_tasks.error }}"
  when: kes_tasks.error is not none

- name: Show the changes
  ansible.builtin.debug:
    msg: "{{ kes_tasks.summary }}"
  changed_when: true
  when: kes_tasks.summary != []

- name: Install the package
  ansible.builtin.include_tasks: package.yml
  vars:
    kes_plan: { oldest_release: "{{ kes_services.oldest_release }}" }
  when: kes_tasks.needs_package and not ansible_check_mode

- name: Make and check the changes
  when: kes_tasks.input != "" and not ansible_check_mode
  block:
    - name: Make and check the changes
      ansible.builtin.import_tasks: script.yml
      vars:
        kes_script: change-service.sh
        kes_job: "{{ kes_stage }}"
        kes_input: "{{ kes_tasks.input }}"

    - name: Show the warnings
      ansible.builtin.debug:
        msg: "{{ kes_ran.stdout_lines }}"
      when: kes_ran.stdout != ""
