---
# Plinth refuses it while any node runs an older program, or has one installed.
- name: Raise the feature level
  ansible.builtin.command: "{{ plinth_command }} upgrade finalize --confirm {{ plinth_cluster }}"
  register: plinth_finalized
  when: plinth_finalize | bool and inventory_hostname == ansible_play_hosts[0]
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: plinth_finalized.rc == 0 and (plinth_finalized.stdout | from_json).changed
