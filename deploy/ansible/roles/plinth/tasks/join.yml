---
- name: Create a token for {{ plinth_node }}
  ansible.builtin.command: "{{ plinth_command }} cluster token create --minutes 5 --roles {{ plinth_roles[plinth_node[0]].name }}"
  register: plinth_token
  delegate_to: "{{ plinth_operator_host }}"
  changed_when: true
  no_log: true

- name: Make the folder of {{ plinth_node }}
  ansible.builtin.file:
    path: /var/lib/plinth/{{ plinth_node }}
    state: directory
    owner: plinth
    group: plinth
    mode: "0700"

- name: Use the token, and remove it
  block:
    - name: Write the token
      ansible.builtin.copy:
        content: "{{ (plinth_token.stdout | from_json).token }}"
        dest: /run/plinth-token
        owner: plinth
        mode: "0600"
      no_log: true

    - name: Join {{ plinth_node }}
      ansible.builtin.command: >-
        runuser -u plinth -- plinth join --token-file /run/plinth-token --meta {{ (plinth_token.stdout | from_json).meta }}
        --roles {{ plinth_role.name }} --name {{ plinth_node }} --domain {{ plinth_domain | quote }} --data /var/lib/plinth/{{ plinth_node }}
        --listen {{ plinth_host }}:{{ plinth_role.port }} --health {{ plinth_health_host }}:{{ plinth_role.health }}
        {{ '--s3 %s:%d' % (plinth_host, plinth_s3_port) if plinth_role.name == 'gateway' else '' }}
        {{ '--disk ' ~ plinth_mounts | join(' --disk ') if plinth_role.name == 'storage' else '' }}
      vars:
        plinth_role: "{{ plinth_roles[plinth_node[0]] }}"
      changed_when: true
  always:
    - name: Remove the token
      ansible.builtin.file:
        path: /run/plinth-token
        state: absent
