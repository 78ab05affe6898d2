---
- name: Read the machine's logs and state
  ansible.builtin.script:
    cmd: diagnose {{ plinth_diag_since | quote }} {{ plinth_nodes | join(' ') }}
  register: plinth_report
  changed_when: false

- name: Keep the report
  delegate_to: localhost
  become: false
  block:
    - name: Make the folder
      ansible.builtin.file:
        path: "{{ plinth_diag_folder }}"
        state: directory
        mode: "0700"
      throttle: 1

    - name: Write the report
      ansible.builtin.copy:
        content: "{{ plinth_report.stdout_lines | join('\n') }}\n"
        dest: "{{ plinth_diag_folder }}/{{ inventory_hostname }}.txt"
        mode: "0600"

# Last, since it needs a cluster that answers.
- name: Collect the cluster's bundle with your own profile
  # The command overwrites no file, and an earlier bundle stays until the new one is written.
  ansible.builtin.shell:
    cmd: |
      set -eu
      folder={{ plinth_diag_folder | quote }}
      rm -f "$folder/new.tar.gz"
      {{ plinth_command }} diag bundle --to "$folder/new.tar.gz" || [ $? = 9 ]
      mv "$folder/new.tar.gz" "$folder/bundle.tar.gz"
  when: plinth_profile != '' and inventory_hostname == ansible_play_hosts[0]
  delegate_to: localhost
  become: false
  changed_when: true

- name: Fetch the cluster's bundle
  when: plinth_profile == '' and inventory_hostname == plinth_operator_host
  block:
    - name: Collect the bundle
      ansible.builtin.command: "{{ plinth_command }} diag bundle --to /run/plinth-diag.tar.gz"
      register: plinth_bundle
      # 9: some nodes don't answer, and its manifest names them.
      failed_when: plinth_bundle.rc not in [0, 9]
      changed_when: false

    - name: Fetch the bundle
      ansible.builtin.fetch:
        src: /run/plinth-diag.tar.gz
        dest: "{{ plinth_diag_folder }}/bundle.tar.gz"
        flat: true
  always:
    - name: Remove it from the machine
      ansible.builtin.file:
        path: /run/plinth-diag.tar.gz
        state: absent
      changed_when: false
