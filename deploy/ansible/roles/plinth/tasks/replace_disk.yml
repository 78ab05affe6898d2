---
- name: Check the confirmation
  ansible.builtin.assert:
    that: plinth_confirm == plinth_cluster
    fail_msg: This gives up a disk and formats a drive. Add -e plinth_confirm=CLUSTER_NAME
    quiet: true

- name: Check the operator's profile
  ansible.builtin.import_tasks: admitted.yml

- name: Ask for the disk's state and folder
  ansible.builtin.command: "{{ plinth_command }} disk {{ item }}"
  loop: [list, "locate {{ plinth_disk | quote }}"]
  register: plinth_asked
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Note them
  ansible.builtin.set_fact:
    plinth_state: "{{ ((plinth_asked.results[0].stdout | from_json)['items'] | selectattr('name', '==', plinth_disk) | first).state }}"
    plinth_folder: "{{ (plinth_asked.results[1].stdout | from_json).path }}"

- name: Refuse a disk that serves
  ansible.builtin.assert:
    that: plinth_state in ['DOWN', 'FAILED', 'RETIRED']
    fail_msg: "{{ plinth_disk }} is {{ plinth_state }}. Empty it first: plinth disk drain {{ plinth_disk }}"
    quiet: true

- name: Ask whether the cluster can spare the node
  ansible.builtin.command: "{{ plinth_command }} node stop-check {{ plinth_storage_node }}"
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: false

- name: Exchange the drives
  block:
    # It may still have files open on the old drive.
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: plinth@{{ plinth_storage_node }}.service
        state: stopped

    - name: Format and mount the new drive
      ansible.builtin.include_tasks: mount.yml
      vars:
        plinth_drives: [["{{ plinth_disks[plinth_mounts.index(plinth_folder)] }}", "{{ plinth_folder }}"]]
        plinth_allowed: format replace

    - name: Refuse a drive that holds data
      ansible.builtin.find:
        paths: "{{ plinth_folder }}"
        file_type: any
      register: plinth_files
      failed_when: plinth_files.matched > 0
  always:
    - name: Start the node
      ansible.builtin.systemd_service:
        name: plinth@{{ plinth_storage_node }}.service
        state: started

- name: Give up the old disk, and add the new one
  ansible.builtin.command: "{{ plinth_command }} disk {{ item }}"
  loop: "{{ (['replace ' ~ plinth_disk] if plinth_state == 'DOWN' else []) + ['add ' ~ plinth_storage_node ~ ' ' ~ plinth_folder] }}"
  register: plinth_order
  # 3: the node does not answer yet.
  until: plinth_order.rc != 3
  retries: "{{ plinth_wait_seconds | int // 2 }}"
  delay: 2
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true

- name: Say what is left to do
  ansible.builtin.debug:
    msg: "plinth status shows the repair. After it: plinth disk retire {{ plinth_disk }}, and plinth layout plan --rebalance"
