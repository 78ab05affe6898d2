---
- name: Write the settings
  ansible.builtin.import_tasks: settings.yml

# A metadata node has the CA's key anyway.
- name: Copy the operator's profile to machines with a metadata node
  when: plinth_profile == '' and inventory_hostname in plinth_meta_hosts and inventory_hostname != plinth_operator_host
  block:
    - name: Read the profile
      ansible.builtin.slurp:
        src: /etc/plinth/admin/{{ item }}
      # `plinth cert s3` needs the CA for S3.
      loop: "{{ ['admin.crt', 'admin.key', 'profile.toml'] + (['s3-ca.crt', 's3-ca.key'] if plinth_https | bool else []) }}"
      register: plinth_founder
      delegate_to: "{{ plinth_operator_host }}"
      no_log: true

    - name: Make its folder
      ansible.builtin.file:
        path: /etc/plinth/admin
        state: directory
        mode: "0755"

    - name: Write the profile
      ansible.builtin.copy:
        content: "{{ item.content | b64decode }}"
        dest: /etc/plinth/admin/{{ item.item }}
        mode: "0600"
      loop: "{{ plinth_founder.results }}"
      no_log: true

- name: Start the nodes, now and at every boot
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: true
    state: started
  loop: "{{ plinth_nodes | map('regex_replace', '(.+)', 'plinth@\\1.service') + ['plinth.target'] }}"
