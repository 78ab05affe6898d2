---
- name: Make the folders for settings
  ansible.builtin.file:
    path: /var/lib/plinth/{{ item }}/conf.d
    state: directory
    owner: plinth
    group: plinth
    mode: "0700"
    follow: false
  loop: "{{ plinth_nodes }}"

- name: Write addresses and disks
  ansible.builtin.template:
    src: place.toml.j2
    dest: /var/lib/plinth/{{ item }}/conf.d/10-place.toml
    owner: plinth
    group: plinth
    mode: "0600"
  loop: "{{ plinth_nodes }}"

- name: Write the other settings
  ansible.builtin.copy:
    content: "# Written by Ansible.\n{{ plinth_settings[plinth_roles[item[0]].name] | default('') }}\n"
    dest: /var/lib/plinth/{{ item }}/conf.d/20-settings.toml
    owner: plinth
    group: plinth
    mode: "0600"
    # With the node's own file, so that a wrong setting never lies in wait for the next start.
    validate: >-
      sh -ec 'trial=$(mktemp -d); trap "rm -r $trial" EXIT; mkdir $trial/conf.d; cp /var/lib/plinth/{{ item }}/plinth.toml $trial;
      cp "$0" $trial/conf.d/20-settings.toml; plinth config show --config $trial/plinth.toml >/dev/null' %s
  loop: "{{ plinth_nodes }}"
