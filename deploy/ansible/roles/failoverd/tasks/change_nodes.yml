---
- name: Predict the changes of nodes
  ansible.builtin.debug:
    msg: "{{ item }} would be {{ 'added' if item in __failoverd_joining else 'removed' }}."
  loop: "{{ __failoverd_joining + __failoverd_leaving }}"
  changed_when: true
  when: ansible_check_mode

- name: Change the nodes
  when: not ansible_check_mode
  vars:
    # `add` and `remove` reload the daemon, and a reload refuses any change of this section.
    __failoverd_kept_daemon: "{{ __failoverd_document.daemon | default({}) }}"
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
      ansible.builtin.command:
        argv: "{{ __failoverd_program + ['status', '--json'] }}"
      register: __failoverd_status_now
      changed_when: false

    - name: Return the configuration to those nodes
      ansible.builtin.import_tasks: configure.yml
      vars:
        __failoverd_members: "{{ (__failoverd_status_now.stdout | from_json).nodes | list }}"

    - name: Report the failure
      ansible.builtin.fail:
        msg: >-
          {{ ansible_failed_result.stderr | default('') or 'The nodes were not changed as wanted. The reason is above.' }}
          {% for node in __failoverd_leaving | reject('in', (__failoverd_status_now.stdout | from_json).nodes) %}
          The daemon no longer monitors {{ node }}, so the next run skips it. To finish its removal, run:
          failoverd remove {{ node }} --cluster {{ failoverd_cluster_name }}
          {% endfor %}
