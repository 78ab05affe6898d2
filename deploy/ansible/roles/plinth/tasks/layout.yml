---
# The first plan fixes the code, so it waits for every disk.
- name: Wait until the cluster has a layout, or all its disks
  ansible.builtin.command: "{{ plinth_command }} disk list"
  register: plinth_listed
  until: >-
    plinth_listed.rc == 0 and (
      (plinth_listed.stdout | from_json)['items'] | selectattr('groups') | length > 0
      or (plinth_listed.stdout | from_json)['items'] | selectattr('state', '==', 'UP') | length
        == groups['plinth'] | map('extract', hostvars) | map(attribute='plinth_disks', default=[]) | flatten | length
    )
  retries: "{{ plinth_wait_seconds | int // 2 }}"
  delay: 2
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Apply the first plan of the NVMe pool
  ansible.builtin.command: "{{ plinth_command }} layout plan --pool nvme --apply"
  when:
    - plinth_has_nvme | bool
    - (plinth_listed.stdout | from_json)['items'] | selectattr('groups') | length == 0
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true

- name: Apply the first plan
  ansible.builtin.command: "{{ plinth_command }} layout plan --apply"
  when: (plinth_listed.stdout | from_json)['items'] | selectattr('groups') | map(attribute='pool', default='default') is not contains 'default'
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true
