---
# Without pipelining, Ansible would put the secrets into temporary files.
ansible_pipelining: true

kes_dead: "{{ kes_dead_hosts | string | regex_findall('[A-Za-z0-9_.:-]+') }}"
kes_backup_hosts: "{{ groups.kes_backup | default([]) }}"
kes_store_hosts: "{{ groups.kes_store | default([]) }}"
kes_step:
  - "{{ kes_program }}"
  - cluster
  - deploy-step
  - --directory={{ kes_directory | expanduser | realpath }}
  - --timeout={{ kes_timeout }}
  - --node={{ inventory_hostname }}
  - --dead={{ kes_dead | difference((kes_backup_hosts + kes_store_hosts) | difference(groups.kes)) | join(',') }}
  - --replace={{ kes_replace }}
  - --serving={{ 'restart' if kes_restart_serving | bool else 'keep' }}
kes_package_path: "{{ kes_package and kes_package | expanduser | realpath }}"
kes_uploaded_package: /var/cache/keswick{{ kes_package_path | splitext | last }}
kes_plan: "{{ kes_planned.stdout | from_json }}"
kes_host: "{{ kes_plan.hosts[inventory_hostname] }}"
kes_node_plan: "{{ hostvars[groups.kes_in_order | first].kes_planned.stdout | from_json }}"
kes_services: "{{ kes_staged.stdout | from_json }}"
kes_tasks: "{{ kes_services.hosts[inventory_hostname] }}"
