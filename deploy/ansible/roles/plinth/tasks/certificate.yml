---
# Not by whether it has just joined, so that a run which was interrupted can go on.
- name: Look for an earlier start of {{ plinth_node }}
  ansible.builtin.stat:
    path: /var/lib/plinth/{{ plinth_node }}/conf.d/10-place.toml
  register: plinth_started

- name: Have a new gateway speak HTTPS
  when: not plinth_started.stat.exists
  block:
    - name: Make the certificate
      ansible.builtin.shell:
        cmd: |
          set -euo pipefail
          folder=$(mktemp --directory --tmpdir=/run)
          trap 'rm -r $folder' EXIT
          {{ plinth_command }} cert s3 --to $folder --name {{ ([plinth_address] + plinth_s3_names) | map('quote') | join(' --name ') }} >&2
          tar --create --directory $folder s3.crt s3.key | base64
        executable: /bin/bash
      register: plinth_packed
      delegate_to: "{{ plinth_operator_host }}"
      changed_when: true
      no_log: true

    - name: Write it, and name it in the settings
      ansible.builtin.shell:
        # Not as root, who would follow the links that the node's user has made.
        cmd: |
          set -euo pipefail
          base64 --decode | runuser -u plinth -- tar --extract
          runuser -u plinth -- mkdir -p conf.d
          printf 'gateway.tls_certificate = "s3.crt"\ngateway.tls_private_key = "s3.key"\n' |
            runuser -u plinth -- tee conf.d/15-https.toml
        stdin: "{{ plinth_packed.stdout }}"
        chdir: /var/lib/plinth/{{ plinth_node }}
        executable: /bin/bash
      changed_when: true
      no_log: true
