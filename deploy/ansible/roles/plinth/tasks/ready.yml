---
- name: Wait until the node is ready
  ansible.builtin.uri:
    url: http://{{ plinth_health_host }}:{{ plinth_roles[plinth_node[0]].health }}/health/ready
    use_proxy: false
  register: plinth_ready
  until: plinth_ready.status == 200
  retries: "{{ plinth_wait_seconds | int // 2 }}"
  delay: 2
