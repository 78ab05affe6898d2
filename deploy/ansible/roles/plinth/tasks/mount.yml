---
# Mounts plinth_drives, which are pairs of a drive and its folder. plinth_allowed has the last arguments of mount-disk.
- name: Mount the drives
  vars:
    # In memory, and only while drives are formatted.
    plinth_key_copy: /run/plinth-recovery.key
  block:
    - name: Copy the recovery key
      ansible.builtin.copy:
        src: "{{ plinth_recovery_key }}"
        dest: "{{ plinth_key_copy }}"
        mode: "0600"
      when: plinth_encrypt != '' and plinth_allowed != ''
      changed_when: false
      no_log: true

    - name: Format and mount
      ansible.builtin.script:
        cmd: mount-disk {{ item[0] | quote }} {{ item[1] }} {{ plinth_storage_node }} {{ plinth_allowed }}
      environment:
        PLINTH_LUKS_UNLOCK: "{{ plinth_encrypt }}"
        PLINTH_LUKS_THUMBPRINT: "{{ plinth_tang_thumbprint }}"
        PLINTH_LUKS_PCRS: "{{ plinth_tpm_pcrs }}"
        PLINTH_LUKS_KEY: "{{ plinth_key_copy }}"
      loop: "{{ plinth_drives }}"
      register: plinth_mounted
      changed_when: "'changed' in plinth_mounted.stdout"
  always:
    - name: Remove the recovery key
      ansible.builtin.file:
        path: "{{ plinth_key_copy }}"
        state: absent
      when: plinth_encrypt != ''
      changed_when: false
