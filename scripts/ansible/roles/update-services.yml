# One pass over the hosts of the backup job and of MinIO, which the playbooks import. `kes cluster deploy-step` makes all decisions.
#
#     kes_first_stage   the stage to begin with. An empty one only reports the hosts that have failed in an earlier pass
#     kes_error_prefix  text before the error of a host
#     kes_only_backup   whether to leave out MinIO's hosts
#     kes_is_last       whether failed hosts are reported now. Otherwise a later pass reports them
#     kes_batch         how many hosts are changed at once
---
- name: Update the hosts of the backup job and of MinIO
  # The pattern `!all` avoids a warning about an inventory without these groups.
  hosts: "{{ (groups.kes_backup | default([]) + ([] if kes_only_backup | default(false) else groups.kes_store | default([]))) or '!all' }}"
  gather_facts: false
  serial: "{{ kes_batch | default('100%') }}"
  tasks:
    - name: Update the host
      ansible.builtin.import_role:
        name: keswick
        tasks_from: services
