---
- name: Check the configuration of {{ plinth_node }}
  ansible.builtin.command: runuser -u plinth -- plinth config check --config /var/lib/plinth/{{ plinth_node }}/plinth.toml
  changed_when: false

- name: Ask whether the cluster can spare {{ plinth_node }}
  ansible.builtin.command: "{{ plinth_command }} node stop-check {{ plinth_node }}"
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Restart {{ plinth_node }}
  ansible.builtin.systemd_service:
    name: plinth@{{ plinth_node }}.service
    state: restarted

- name: Wait for {{ plinth_node }}
  ansible.builtin.import_tasks: ready.yml

- name: Wait for the cluster
  ansible.builtin.import_tasks: healthy.yml
