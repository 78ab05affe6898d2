---
- name: Check that a cluster can be founded
  ansible.builtin.assert:
    that:
      # A part of the machines can't tell that there is no cluster yet.
      - ansible_play_hosts | sort == groups['plinth'] | sort
      - plinth_nodes | length > 0
      # `plinth init` names the nodes after the place of their machine.
      - item[1:] | int == groups['plinth'].index(inventory_hostname) + 1
    fail_msg: Founding takes all machines, and the nodes of the Nth machine are mN, sN and gN. To grow, run add_node
    quiet: true
  loop: "{{ plinth_nodes }}"

- name: Refuse drives that hold anything
  ansible.builtin.find:
    paths: "{{ plinth_mounts }}"
    file_type: any
  register: plinth_files
  failed_when: plinth_files.matched > 0
  when: plinth_disks | length > 0 and not plinth_begun.stat.exists

# Here, since the role's variables are not among those that one machine sees of another.
- name: Describe the machine
  ansible.builtin.set_fact:
    plinth_machine:
      address: "{{ plinth_address }}"
      roles: "{{ plinth_nodes | map('first') | map('extract', plinth_roles, 'name') }}"
      disks: "{{ plinth_main_mounts }}"
      nvme_disks: "{{ plinth_nvme_mounts }}"
      domain: "{{ plinth_domain }}"
      observability_address: "{{ plinth_health_address if plinth_health_tls | bool else '' }}"

- name: Make keys and settings of all nodes
  ansible.builtin.shell:
    cmd: |
      set -eu
      umask 077
      rm -rf {{ plinth_founding_folder }}
      mkdir {{ plinth_founding_folder }}
      cd {{ plinth_founding_folder }}
      cat >cluster.toml
      plinth --output json init --file cluster.toml >answer
      sync --file-system .
      mv answer first-key.json
    stdin: "{{ lookup('ansible.builtin.template', 'cluster.toml.j2') }}"
  changed_when: true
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

- name: Unpack them
  ansible.builtin.shell:
    cmd: |
      set -euo pipefail
      rm -rf .new
      mkdir -m 700 .new
      base64 --decode | tar --extract --gzip --directory .new
      chown -R plinth: .new/{{ item.item }}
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
