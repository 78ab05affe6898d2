---
- name: Wait until the node is ready
  ansible.builtin.uri:
    url: "{{ plinth_health_scheme }}://{{ plinth_health_host }}:{{ plinth_roles[plinth_node[0]].health }}/health/ready"
    # The machine asks itself.
    validate_certs: false
    use_proxy: false
  register: plinth_ready
  until: plinth_ready.status == 200
  retries: "{{ plinth_wait_seconds | int // 2 }}"
  delay: 2
