---
# Writes logs, settings and the cluster's state into the local folder plinth_diag_folder. Reads no file with a key.
- name: Collect diagnostics
  hosts: plinth
  become: true
  gather_facts: false
  tasks:
    - name: Collect them from each machine that answers
      ansible.builtin.import_role:
        name: plinth.deploy.plinth
        tasks_from: diagnose
