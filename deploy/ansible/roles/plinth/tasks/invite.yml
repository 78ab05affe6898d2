---
# Prepares all machines at once, and makes one token for all their missing nodes, so that one approval covers them.
- name: Check the operator's profile
  ansible.builtin.import_tasks: admitted.yml

- name: Prepare the machine
  ansible.builtin.import_tasks: prepare.yml

- name: Create the token
  ansible.builtin.include_tasks: token.yml
  vars:
    plinth_new: "{{ ansible_play_hosts | map('extract', hostvars, 'plinth_missing') | flatten }}"
    plinth_token_options: >-
      --minutes {{ plinth_token_minutes }} --names {{ plinth_new | join(',') }}
      --roles {{ plinth_new | map('first') | unique | map('extract', plinth_roles, 'name') | sort | join(',') }}
  # Below feature level 22 a token admits one node, so each node gets its own when it joins.
  when: inventory_hostname == ansible_play_hosts[0] and plinth_new | length > 0 and (plinth_levels.stdout | from_json).feature_level >= 22

- name: Hand it to each machine's tasks
  ansible.builtin.set_fact:
    plinth_shared_token: "{{ hostvars[ansible_play_hosts[0]].plinth_token }}"
  when: hostvars[ansible_play_hosts[0]].plinth_token is defined
  no_log: true
