---
# First, so that a profile which the cluster refuses stops the run before anything is changed.
- name: Try the operator's profile
  ansible.builtin.command: "{{ plinth_command }} upgrade status"
  register: plinth_levels
  failed_when: false
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Check that the cluster admits it
  ansible.builtin.assert:
    that: plinth_levels.stdout | default('') != ''
    fail_msg: >-
      {{ plinth_levels.stderr | default('') or plinth_levels.msg }}
      Once roles are enforced, add -e plinth_profile=YOUR/profile.toml, and install plinth where Ansible runs.
    quiet: true
