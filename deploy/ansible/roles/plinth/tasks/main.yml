---
- name: Prepare the machine
  ansible.builtin.import_tasks: prepare.yml

- name: Look for a founding that was interrupted
  ansible.builtin.stat:
    path: "{{ plinth_founding_folder }}/first-key.json"
  register: plinth_begun
  delegate_to: "{{ plinth_operator_host }}"

- name: Found the cluster
  ansible.builtin.include_tasks: found.yml
  when: >-
    plinth_begun.stat.exists
    or ansible_play_hosts | map('extract', hostvars, ['plinth_found', 'matched']) | sum == 0

- name: Refuse nodes that are not in the cluster
  ansible.builtin.fail:
    msg: "The cluster is founded, and {{ plinth_missing | join(', ') }} must join it: run the playbook add_node"
  when: plinth_missing | length > 0

- name: Start the nodes
  ansible.builtin.import_tasks: start.yml

- name: Place data on the disks of a new cluster
  ansible.builtin.import_tasks: layout.yml
  when: inventory_hostname == ansible_play_hosts[0]

- name: Wait for the cluster
  ansible.builtin.import_tasks: healthy.yml
  when: inventory_hostname == ansible_play_hosts[0]
