---
# Joins the nodes of the inventory that don't exist yet to the running cluster. --limit HOST does it for one machine.
- name: Add nodes
  hosts: plinth
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Install, join and start
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: add
