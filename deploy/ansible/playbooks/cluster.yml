---
# Founds a cluster, or brings its machines to what the inventory says. Upgrades and restarts nothing.
- name: Install the cluster
  hosts: plinth
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Install, found and start
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
