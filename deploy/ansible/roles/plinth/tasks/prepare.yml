---
- name: Check the inventory
  ansible.builtin.assert:
    that:
      - plinth_cluster is match('[A-Za-z0-9][A-Za-z0-9._-]*$')
      - plinth_confirm in ['', plinth_cluster]
      - plinth_nodes | reject('match', '[msg][1-9][0-9]*$') | length == 0
      - plinth_nodes | map('first') | unique | length == plinth_nodes | length
      - plinth_all_nodes | unique | length == plinth_all_nodes | length
      - (plinth_storage_node == '') == (plinth_disks | length == 0)
      - plinth_disks | unique | length == plinth_disks | length
      - plinth_nvme_disks is subset(plinth_disks)
      - (plinth_encrypt == '') == (plinth_recovery_key == '')
    quiet: true

- name: Look for the package
  ansible.builtin.stat:
    path: /usr/bin/plinth
  register: plinth_program

- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: not plinth_program.stat.exists

- name: Link the kernel's settings
  ansible.builtin.file:
    path: /etc/sysctl.d/60-plinth.conf
    src: /usr/share/plinth/sysctl.conf
    state: link
  when: plinth_sysctl | bool
  notify: Apply the kernel's settings

- name: Apply them before a later task can fail
  ansible.builtin.meta: flush_handlers

- name: Mount the drives
  ansible.builtin.include_tasks: mount.yml
  vars:
    plinth_drives: "{{ plinth_disks | zip(plinth_mounts) | list }}"
    plinth_allowed: "{{ 'format' if plinth_confirm else '' }}"

- name: Look for nodes
  ansible.builtin.find:
    paths: /var/lib/plinth
    patterns: plinth.toml
    recurse: true
    depth: 2
  register: plinth_found

- name: Note which nodes are missing
  ansible.builtin.set_fact:
    plinth_missing: "{{ plinth_nodes | reject('in', plinth_found.files | map(attribute='path') | map('dirname') | map('basename')) }}"
