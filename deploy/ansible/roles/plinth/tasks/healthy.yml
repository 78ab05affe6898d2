---
# Owed fragments are a reason too (R301), so this also waits for what a node missed while it was stopped.
# Keys that end (A901), a dead disk whose data is rebuilt (D208) and a weak layout (L402) get no worse by a playbook.
# Neither do the warnings about people (A904, A907, A908) and about a restore drill (B804).
- name: Wait until the cluster is healthy
  ansible.builtin.command: "{{ plinth_command }} status"
  register: plinth_status
  until: >-
    plinth_status.rc == plinth_denied or plinth_status.rc == 0 and (plinth_status.stdout | from_json).authoritative
    and (plinth_status.stdout | from_json).reasons | map(attribute='code')
    | reject('in', plinth_accepted_codes + ['A901', 'A904', 'A907', 'A908', 'B804', 'D208', 'L402']) | length == 0
  retries: "{{ plinth_wait_seconds | int // 2 }}"
  delay: 2
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false
