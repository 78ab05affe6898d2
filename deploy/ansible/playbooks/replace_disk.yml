---
# Puts a new drive in the place of one that is lost or retired: -e plinth_disk=s1/d0 -e plinth_confirm=CLUSTER
# Write the new drive into plinth_disks first, where the old one stood.
- name: Replace a disk
  hosts: plinth
  become: true
  gather_facts: false
  tasks:
    - name: Check the disk's name
      ansible.builtin.assert:
        that: (plinth_disk | split('/') | first) in ansible_play_hosts | map('extract', hostvars, 'plinth_nodes') | flatten
        fail_msg: No machine of this run has the node of {{ plinth_disk }}
        quiet: true

    - name: Replace it on its machine
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: replace_disk
      when: (plinth_disk | split('/') | first) in plinth_nodes
