---
- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: kes_host.needs_package

- name: Forget the start of an earlier pass
  ansible.builtin.set_fact:
    kes_started: {}

- name: Put the files to use
  vars:
    kes_needs_restart: "{{ kes_reloaded.stdout | default('') == 'restart' }}"
  block:
    - name: Write the files
      ansible.builtin.command:
        argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'write.sh') }}"]
        stdin: "{{ kes_host.write }}"
        expand_argument_vars: false
      become: true
      changed_when: true
      no_log: true

    - name: Reload the node
      ansible.builtin.command:
        argv: "{{ kes_step + ['reload'] }}"
      delegate_to: localhost
      become: false
      register: kes_reloaded
      changed_when: true
      when: kes_host.is_running

    - name: Check that the other nodes are healthy
      ansible.builtin.command:
        argv: "{{ kes_step + ['check-others'] }}"
      delegate_to: localhost
      become: false
      changed_when: false
      when: kes_needs_restart

    - name: Start the service
      ansible.builtin.systemd_service:
        name: kes
        state: restarted
        enabled: true
      become: true
      register: kes_started
      when: kes_needs_restart or not kes_host.is_running

    - name: Wait until the node responds
      ansible.builtin.command:
        argv: "{{ kes_step + ['await-start'] }}"
      delegate_to: localhost
      become: false
      changed_when: false
      when: not kes_host.is_running

    - name: Wait for the node
      ansible.builtin.include_tasks: restarted.yml
      when: kes_needs_restart

  rescue:
    - name: Put the former files back
      ansible.builtin.command:
        argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'write.sh') }}"]
        stdin: "{{ kes_host.undo }}"
        expand_argument_vars: false
      become: true
      changed_when: true
      no_log: true

    - name: Put the service back
      ansible.builtin.systemd_service:
        name: kes
        state: "{{ 'restarted' if kes_host.is_running else 'stopped' }}"
      become: true
      when: kes_started is changed # noqa: no-handler

    - name: Leave the other hosts alone
      ansible.builtin.fail:
        msg: >-
          {{ ansible_failed_result.stderr_lines | default(['See the error above'], true) | last }}.
          {{ inventory_hostname }} has its former files again, and 'journalctl -u kes' there has its log.
          Correct the cause, and repeat this command.
