---
# By the first letter of a node's name.
plinth_roles:
  m: {name: meta, port: 9011, health: 9012}
  s: {name: storage, port: 9021, health: 9022}
  g: {name: gateway, port: 9001, health: 9002}
plinth_s3_port: 9000

plinth_all_nodes: "{{ groups['plinth'] | map('extract', hostvars, 'plinth_nodes') | flatten }}"
plinth_meta_hosts: >-
  {{ groups['plinth'] | zip(groups['plinth'] | map('extract', hostvars, 'plinth_nodes') | map('select', 'match', 'm'))
     | selectattr('1') | map('first') }}
plinth_storage_node: "{{ plinth_nodes | select('match', 's') | first | default('') }}"
plinth_mounts: "{{ range(plinth_disks | length) | map('string') | map('regex_replace', '^', '/srv/plinth/' ~ plinth_storage_node ~ '/d') }}"
plinth_nvme_mounts: "{{ plinth_disks | zip(plinth_mounts) | selectattr('0', 'in', plinth_nvme_disks) | map('last') }}"
plinth_main_mounts: "{{ plinth_mounts | reject('in', plinth_nvme_mounts) }}"
plinth_has_nvme: "{{ groups['plinth'] | map('extract', hostvars) | map(attribute='plinth_nvme_disks', default=[]) | flatten | length > 0 }}"
plinth_host: "{{ '[' ~ plinth_address ~ ']' if ':' in plinth_address else plinth_address }}"
plinth_health_host: "{{ '[' ~ plinth_health_address ~ ']' if ':' in plinth_health_address else plinth_health_address }}"
plinth_health_scheme: "{{ 'https' if plinth_health_tls | bool else 'http' }}"

# A person's key stays on that person's machine, and is not used as root there.
plinth_command_host: "{{ 'localhost' if plinth_profile else plinth_operator_host }}"
plinth_command_as_root: "{{ plinth_profile == '' }}"
plinth_command: plinth --profile {{ (plinth_profile or '/etc/plinth/admin/profile.toml') | expanduser | quote }} --output json
# The exit code of a command that is refused, or waits for an approval.
plinth_denied: 4
# What `plinth init` makes stays here until every node has its folder, so that an interrupted run can go on.
plinth_founding_folder: /var/lib/plinth/.founding
