---
# Installs plinth_package and the settings, and restarts the nodes that lack them, one at a time. Stops at the first failure.
- name: Upgrade the cluster
  hosts: plinth
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade one machine
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: upgrade

# Only with -e plinth_finalize=true.
- name: Finalize the upgrade
  hosts: plinth
  become: true
  gather_facts: false
  tasks:
    - name: Finalize it
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: finalize
