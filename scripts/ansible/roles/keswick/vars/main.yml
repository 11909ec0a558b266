---
# Without pipelining, Ansible would put the secrets into temporary files.
ansible_pipelining: true

kes_dead: "{{ kes_dead_hosts | string | regex_findall('[A-Za-z0-9_.:-]+') }}"
kes_step:
  - "{{ kes_program }}"
  - cluster
  - deploy-step
  - --directory={{ kes_directory | expanduser | realpath }}
  - --timeout={{ kes_timeout }}
  - --node={{ inventory_hostname }}
  - --dead={{ kes_dead | join(',') }}
  - --replace={{ kes_replace }}
  - --serving={{ 'restart' if kes_restart_serving | bool else 'keep' }}
kes_package_path: "{{ kes_package and kes_package | expanduser | realpath }}"
kes_access_path: "{{ kes_access | expanduser | realpath }}"
kes_uploaded_package: /var/cache/keswick{{ kes_package_path | splitext | last }}
kes_plan: "{{ kes_planned.stdout | from_json }}"
kes_host: "{{ kes_plan.hosts[inventory_hostname] }}"
