---
- name: Upload the package
  ansible.builtin.copy:
    src: "{{ kes_package_path }}"
    dest: "{{ kes_uploaded_package }}"
    mode: "0644"
  become: true
  diff: false

- name: Install the package, which restarts a running node or sidecar
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'install.sh') }}", sh, "{{ kes_uploaded_package }}", "{{ kes_plan.oldest_release }}"]
  become: true
  register: kes_installed
  changed_when: kes_installed.stdout != "unchanged"
  failed_when: false

- name: Check the installation
  ansible.builtin.import_tasks: report.yml
  vars:
    kes_result: "{{ kes_installed }}"
