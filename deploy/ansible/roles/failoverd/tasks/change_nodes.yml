---
- name: Predict the changes of nodes
  ansible.builtin.debug:
    msg: "{{ item }} would be {{ 'added' if item in __failoverd_joining else 'removed' }}."
  loop: "{{ __failoverd_joining + __failoverd_leaving }}"
  changed_when: true
  when: ansible_check_mode

- name: Change the nodes
  when: not ansible_check_mode
  block:
    # New nodes come first, so that replacing a node never reduces redundancy.
    - name: Change one node at a time
      ansible.builtin.include_tasks: change_node.yml
      loop: "{{ __failoverd_joining + __failoverd_leaving }}"
      loop_control:
        loop_var: __failoverd_node
        index_var: __failoverd_index

  # A restarted daemon must neither forget a node whose removal was refused, nor expect one that was
  # never added.
  rescue:
    - name: Read which nodes the daemon monitors now
      ansible.builtin.command: failoverd status --json
      register: __failoverd_status_now
      changed_when: false

    - name: Return the configuration to those nodes
      ansible.builtin.import_tasks: configure.yml
      vars:
        __failoverd_members: "{{ (__failoverd_status_now.stdout | from_json).nodes | list }}"

    - name: Report the failure
      ansible.builtin.fail:
        msg: "{{ ansible_failed_result.stderr | default('') or 'The nodes were not changed as wanted. The reason is above.' }}"
