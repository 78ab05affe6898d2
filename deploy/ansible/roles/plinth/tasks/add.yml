---
- name: Prepare the machine
  ansible.builtin.include_tasks: prepare.yml
  when: plinth_missing is not defined

- name: Join the missing nodes
  ansible.builtin.include_tasks: join.yml
  loop: "{{ plinth_missing }}"
  loop_control:
    loop_var: plinth_node

- name: Start the nodes
  ansible.builtin.import_tasks: start.yml

- name: Ask who votes
  ansible.builtin.command: "{{ plinth_command }} raft status"
  register: plinth_raft
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Have the metadata node vote in every group
  ansible.builtin.command: "{{ plinth_command }} raft add {{ item }}"
  loop: "{{ plinth_nodes | select('match', 'm') }}"
  when: (plinth_raft.stdout | from_json)['items'] | rejectattr('voters', 'contains', item) | length > 0
  register: plinth_vote
  # It has only just started.
  until: plinth_vote.rc == 0
  retries: 5
  delay: 2
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true

- name: Wait for the cluster
  ansible.builtin.import_tasks: healthy.yml
  when: plinth_missing | length > 0

- name: Say what is left to do
  ansible.builtin.debug:
    msg: "{{ plinth_storage_node }} gets data after: plinth layout plan --rebalance, and plinth layout apply PLAN"
  when: plinth_storage_node in plinth_missing
