---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ plinth_package }}"
    dest: /var/cache/plinth.deb
    mode: "0644"

- name: Install the package
  ansible.builtin.apt:
    deb: /var/cache/plinth.deb

- name: Install the tools for XFS
  ansible.builtin.apt:
    name: xfsprogs
  when: plinth_disks | length > 0
