---
- name: Read logs, settings and states
  ansible.builtin.script:
    cmd: >-
      diagnose {{ plinth_diag_since | quote }}
      {% for node in plinth_nodes %}{{ node }}={{ plinth_health_host | quote }}:{{ plinth_roles[node[0]].health }} {% endfor %}
  register: plinth_report
  changed_when: false

- name: Keep the report
  delegate_to: localhost
  become: false
  block:
    - name: Make the folder
      ansible.builtin.file:
        path: "{{ plinth_diag_folder }}"
        state: directory
        mode: "0700"
      throttle: 1

    - name: Write the report
      ansible.builtin.copy:
        content: "{{ plinth_report.stdout_lines | join('\n') }}\n"
        dest: "{{ plinth_diag_folder }}/{{ inventory_hostname }}.txt"
        mode: "0600"
