---
- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: kes_host.needs_package

- name: Forget the start of an earlier pass
  ansible.builtin.set_fact:
    kes_started: {}

- name: Put the files to use
  block:
    - name: Write the files
      ansible.builtin.import_tasks: script.yml
      vars:
        kes_script: write.sh
        kes_input: "{{ kes_host.write }}"

    # The service may have started or stopped since the plan.
    - name: Note whether the service runs
      ansible.builtin.set_fact:
        kes_was_running: "{{ 'running' in kes_ran.stdout_lines }}"

    - name: Reload the node
      ansible.builtin.import_tasks: step.yml
      vars:
        kes_step_name: reload
      when: kes_was_running

    - name: Note whether the node asks for a restart
      ansible.builtin.set_fact:
        kes_asks_for_restart: "{{ kes_stepped.stdout | default('') == 'restart' }}"

    - name: Check that the node may be restarted
      ansible.builtin.import_tasks: step.yml
      vars:
        kes_step_name: check-restart
      when: kes_asks_for_restart

    - name: Note the kind of restart
      ansible.builtin.set_fact:
        kes_needs_restart: "{{ kes_asks_for_restart and kes_stepped.stdout | default('') != 'unneeded' }}"
        kes_is_repair: "{{ kes_stepped.stdout | default('') == 'repair' }}"

    - name: Start the service
      ansible.builtin.systemd:
        name: kes
        state: restarted
        enabled: true
      become: true
      register: kes_started
      when: kes_needs_restart or not kes_was_running

    - name: Wait until the node responds
      ansible.builtin.import_tasks: step.yml
      vars:
        kes_step_name: await-start
      when: kes_is_repair or not kes_was_running

    - name: Wait for the node
      ansible.builtin.include_tasks: restarted.yml
      when: kes_needs_restart and not kes_is_repair

  rescue:
    - name: Note the reason
      ansible.builtin.set_fact:
        kes_reason: "{{ ansible_failed_result.stderr_lines | default([ansible_failed_result.msg], true) | last }}"

    - name: Put the former files back
      ansible.builtin.import_tasks: script.yml
      vars:
        kes_script: write.sh
        kes_input: "{{ kes_host.undo }}"

    - name: Put the service back
      ansible.builtin.systemd:
        name: kes
        state: "{{ 'restarted' if kes_was_running else 'stopped' }}"
      become: true
      when: kes_started is changed # noqa: no-handler

    - name: Leave the other hosts alone
      ansible.builtin.fail:
        msg: >-
          {{ kes_reason }}.
          {{ inventory_hostname }} has its former files again, and 'journalctl -u kes' there has its log.
          Correct the cause, and repeat this command.
