---
# Joins the nodes of the inventory that don't exist yet to the running cluster. --limit HOST does it for one machine.
- name: Prepare the machines
  hosts: plinth
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Install, mount and ask for a token
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: invite

- name: Add nodes
  hosts: plinth
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Join and start
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: add
