---
- name: Create a token for {{ plinth_node }}
  ansible.builtin.include_tasks: token.yml
  vars:
    plinth_token_options: --minutes 5 --roles {{ plinth_roles[plinth_node[0]].name }}
  when: plinth_shared_token is not defined

- name: Make the folders of {{ plinth_node }}
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: plinth
    group: plinth
    mode: "0700"
  loop: ["/var/lib/plinth/{{ plinth_node }}", /run/plinth-join]

- name: Use the token, and remove it
  vars:
    plinth_role: "{{ plinth_roles[plinth_node[0]] }}"
    plinth_own_token: "{{ plinth_shared_token | default(plinth_token) }}"
    plinth_has_s3_tls: "{{ plinth_role.name == 'gateway' and plinth_https | bool }}"
  block:
    - name: Give the node a certificate for HTTPS
      ansible.builtin.include_tasks: certificate.yml
      when: plinth_has_s3_tls | bool or plinth_health_tls | bool

    - name: Write the token
      ansible.builtin.copy:
        content: "{{ plinth_own_token.token }}"
        dest: /run/plinth-join/token
        owner: plinth
        mode: "0600"
      no_log: true

    - name: Join {{ plinth_node }}
      ansible.builtin.command:
        cmd: >-
          runuser -u plinth -- plinth join --token-file token --meta {{ plinth_own_token.meta }}
          --roles {{ plinth_role.name }} --name {{ plinth_node }} --domain {{ plinth_domain | quote }}
          --data /var/lib/plinth/{{ plinth_node }}
          --listen {{ plinth_host }}:{{ plinth_role.port }} --health {{ plinth_health_host }}:{{ plinth_role.health }}
          {{ '--s3 %s:%d' % (plinth_host, plinth_s3_port) if plinth_role.name == 'gateway' else '' }}
          {{ '--s3-certificate s3.crt --s3-private-key s3.key' if plinth_has_s3_tls | bool else '' }}
          {{ '--health-certificate s3.crt --health-private-key s3.key' if plinth_health_tls | bool else '' }}
          {{ '--self-encrypting-drives' if plinth_self_encrypting_drives | bool else '' }}
          {{ '--disk ' ~ plinth_mounts | join(' --disk ') if plinth_role.name == 'storage' else '' }}
        chdir: /run/plinth-join
      changed_when: true
  always:
    - name: Remove the token and the key
      ansible.builtin.file:
        path: /run/plinth-join
        state: absent
