---
- name: Check the operator's profile
  ansible.builtin.import_tasks: admitted.yml

- name: Wait for the cluster
  ansible.builtin.import_tasks: healthy.yml

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Write the settings
  ansible.builtin.import_tasks: settings.yml

# Asked of the processes, so that a run which was interrupted can go on.
- name: Find the nodes that run an older program or older settings
  ansible.builtin.shell:
    cmd: |
      set -eu
      for node in {{ plinth_nodes | join(' ') }}; do
        process=$(systemctl show --value --property MainPID plinth@$node)
        [ "$process" != 0 ] || continue
        since=$(systemctl show --value --property ExecMainStartTimestamp --timestamp us+utc plinth@$node)
        newer=$(find /var/lib/plinth/$node/plinth.toml /var/lib/plinth/$node/conf.d -newermt "$since")
        if [ -n "$newer" ] || [ ! /proc/$process/exe -ef /usr/bin/plinth ]; then echo $node; fi
      done
    executable: /bin/bash
  register: plinth_old
  changed_when: false

- name: Restart them
  ansible.builtin.include_tasks: restart.yml
  loop: "{{ plinth_old.stdout_lines }}"
  loop_control:
    loop_var: plinth_node
