---
# Puts a certificate for HTTPS of plinth_node into the folder /run/plinth-join.
- name: Make the certificate of {{ plinth_node }}
  ansible.builtin.shell:
    cmd: |
      set -euo pipefail
      folder=$(mktemp --directory --tmpdir=/dev/shm)
      trap 'rm -r $folder' EXIT
      {{ plinth_command }} cert s3 --to $folder --name {{ plinth_names | unique | map('quote') | join(' --name ') }} \
        {{ '--ca-dir ' ~ plinth_s3_ca_dir | expanduser | quote if plinth_s3_ca_dir else '' }} >/dev/null
      tar --create --directory $folder s3.crt s3.key | base64
    executable: /bin/bash
  vars:
    plinth_names: >-
      {{ ([plinth_address] + plinth_s3_names if plinth_node[0] == 'g' else [])
         + ([plinth_health_address] if plinth_health_tls | bool else []) }}
  register: plinth_packed
  failed_when: false
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true
  no_log: true

- name: Say why there is no certificate
  ansible.builtin.fail:
    msg: "{{ plinth_packed.stderr }} The variable plinth_s3_ca_dir names the folder with s3-ca.key."
  when: plinth_packed.rc != 0

- name: Write the certificate
  ansible.builtin.shell:
    cmd: set -o pipefail; base64 --decode | runuser -u plinth -- tar --extract
    stdin: "{{ plinth_packed.stdout }}"
    chdir: /run/plinth-join
    executable: /bin/bash
  changed_when: true
  no_log: true
