---
- name: Check that a cluster can be founded
  ansible.builtin.assert:
    that:
      # A part of the machines can't tell that there is no cluster yet.
      - ansible_play_hosts | sort == groups['plinth'] | sort
      - plinth_nodes | length > 0
      # `plinth init` numbers the nodes of each role from 1, and gives all storage nodes as many disks.
      - item[1:] | int <= plinth_all_nodes | select('match', item[0]) | length
      - plinth_disks | length in [0, groups['plinth'] | map('extract', hostvars) | map(attribute='plinth_disks', default=[]) | map('length') | max]
    fail_msg: Founding takes all machines, nodes that are numbered from 1, and as many drives on each storage node. To grow, run add_node
    quiet: true
  loop: "{{ plinth_nodes }}"

- name: Measure the drives, which must be empty
  ansible.builtin.shell:
    cmd: |
      set -euo pipefail
      [ -z "$(ls -A {{ item }})" ] || { echo "{{ item }} is not empty: is there a cluster already?" >&2; exit 1; }
      df --block-size=1M --output=avail {{ item }} | tail -n 1
    executable: /bin/bash
  loop: "{{ [] if plinth_begun.stat.exists else plinth_mounts }}"
  register: plinth_space
  changed_when: false

# `plinth init` gives the first ids to the gateways, and the next ones to the metadata nodes.
- name: Note id and address of the metadata node
  ansible.builtin.set_fact:
    plinth_peer: "{{ plinth_all_nodes | select('match', 'g') | length + item[1:] | int }}@{{ plinth_host }}:{{ plinth_roles.m.port }}"
  loop: "{{ plinth_nodes | select('match', 'm') }}"

# The size of a disk is fixed when it is formatted, and `init` takes one for all.
- name: Make keys, settings and disks of all nodes
  ansible.builtin.shell:
    cmd: |
      set -eu
      umask 077
      rm -rf {{ plinth_founding_folder }}
      mkdir {{ plinth_founding_folder }}
      cd {{ plinth_founding_folder }}
      plinth --output json init cluster --dir nodes --name {{ plinth_cluster }} \
        --meta {{ plinth_all_nodes | select('match', 'm') | length }} \
        --gateway {{ plinth_all_nodes | select('match', 'g') | length }} \
        --storage {{ plinth_storage_count }} --disks {{ plinth_sizes | length // plinth_storage_count }} \
        --capacity-mib {{ plinth_sizes | min }} {{ plinth_init_options | map('quote') | join(' ') }} >answer
      {% for host in plinth_meta_hosts %}
      sed -i -E 's/"{{ hostvars[host].plinth_peer.split('@')[0] }}@[^"]+"/"{{ hostvars[host].plinth_peer }}"/' nodes/*/*.toml
      {% endfor %}
      sync --file-system .
      mv answer first-key.json
  changed_when: true
  vars:
    plinth_storage_count: "{{ plinth_all_nodes | select('match', 's') | length }}"
    plinth_sizes: >-
      {{ groups['plinth'] | map('extract', hostvars, ['plinth_space', 'results']) | flatten | map(attribute='stdout') | map('int') }}
  when: inventory_hostname == plinth_operator_host and not plinth_begun.stat.exists

# Keys pass through Ansible's memory, and are written to no file on its machine.
- name: Pack the folders of this machine's nodes
  ansible.builtin.shell:
    cmd: set -o pipefail; tar --create --gzip {{ item }} | base64
    chdir: "{{ plinth_founding_folder }}/nodes"
    executable: /bin/bash
  loop: "{{ plinth_missing }}"
  register: plinth_packed
  delegate_to: "{{ plinth_operator_host }}"
  changed_when: false
  no_log: true

- name: Unpack them, and move the disks' files to the drives
  ansible.builtin.shell:
    cmd: |
      set -euo pipefail
      rm -rf .new
      mkdir -m 700 .new
      base64 --decode | tar --extract --gzip --directory .new
      chown -R plinth: .new/{{ item.item }}
      for disk in .new/{{ item.item }}/d[0-9]*; do
        [ -d "$disk" ] || continue
        cp -a "$disk/." "/srv/plinth/${disk#.new/}"
        rm -r "$disk"
      done
      sync
      mv --no-target-directory .new/{{ item.item }} {{ item.item }}
      rmdir .new
    stdin: "{{ item.stdout }}"
    chdir: /var/lib/plinth
    executable: /bin/bash
  loop: "{{ plinth_packed.results }}"
  changed_when: true
  no_log: true

- name: Keep the operator's profile and the first access key, and remove the rest
  ansible.builtin.shell:
    cmd: |
      set -eu
      mkdir -p /etc/plinth
      cp -a {{ plinth_founding_folder }}/nodes/admin {{ plinth_founding_folder }}/first-key.json /etc/plinth/
      sync
      rm {{ plinth_founding_folder }}/first-key.json
      rm -r {{ plinth_founding_folder }}
  when: inventory_hostname == plinth_operator_host
  changed_when: true

- name: Note that no node is missing
  ansible.builtin.set_fact:
    plinth_missing: []
