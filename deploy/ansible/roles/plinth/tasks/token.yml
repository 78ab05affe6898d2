---
# Makes plinth_token with plinth_token_options. Under enforced roles, it waits until a security officer has approved that.
- name: Create a token, or propose it
  ansible.builtin.command: "{{ plinth_command }} cluster token create {{ plinth_token_options }} --because {{ plinth_reason | quote }}"
  register: plinth_asked
  failed_when: false
  delegate_to: "{{ plinth_command_host }}"
  become: "{{ plinth_command_as_root }}"
  changed_when: true
  no_log: true

# A refusal has no secret.
- name: Note the proposal
  ansible.builtin.set_fact:
    plinth_proposal: "{{ plinth_asked.stderr | regex_findall('proposal ([0-9]+) waits') | first | default('') }}"

- name: Say why there is no token
  ansible.builtin.fail:
    msg: "{{ plinth_asked.stderr }}"
  when: plinth_asked.rc != 0 and not plinth_proposal

- name: Get the second person's approval
  when: plinth_asked.rc != 0
  block:
    - name: Say who must act
      ansible.builtin.debug:
        msg: "Waiting for a security officer: plinth access approve {{ plinth_proposal }}"

    - name: Wait for the decision
      ansible.builtin.command: "{{ plinth_command }} access proposals"
      register: plinth_proposals
      until: >-
        plinth_proposals.rc == plinth_denied or plinth_proposals.rc == 0 and (plinth_proposals.stdout | from_json)['items']
        | selectattr('id', '==', plinth_proposal | int) | selectattr('state', '==', 'OPEN') | length == 0
      retries: "{{ plinth_approval_seconds | int // 5 }}"
      delay: 5
      delegate_to: "{{ plinth_command_host }}"
      become: "{{ plinth_command_as_root }}"
      changed_when: false

    - name: Check that it was approved
      ansible.builtin.assert:
        that: >-
          (plinth_proposals.stdout | from_json)['items']
          | selectattr('id', '==', plinth_proposal | int) | selectattr('state', '==', 'APPROVED') | length == 1
        fail_msg: Proposal {{ plinth_proposal }} was not approved
        quiet: true

    - name: Create the approved token
      ansible.builtin.command: "{{ plinth_command }} cluster token create {{ plinth_token_options }}"
      register: plinth_approved
      failed_when: false
      delegate_to: "{{ plinth_command_host }}"
      become: "{{ plinth_command_as_root }}"
      changed_when: true
      no_log: true

    - name: Say why the approved token was not made
      ansible.builtin.fail:
        msg: "{{ plinth_approved.stderr }}"
      when: plinth_approved.rc != 0

- name: Keep the token
  ansible.builtin.set_fact:
    plinth_token: "{{ (plinth_asked.stdout or plinth_approved.stdout) | from_json }}"
  no_log: true
