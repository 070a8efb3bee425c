---
- name: Write the configuration for the change of {{ __failoverd_node }}
  ansible.builtin.include_tasks: configure.yml
  vars:
    __failoverd_members: >-
      {{ __failoverd_known | symmetric_difference((__failoverd_joining + __failoverd_leaving)[: __failoverd_index + 1]) }}

- name: Add the node {{ __failoverd_node }}
  ansible.builtin.command:
    argv: >-
      {{ __failoverd_program + ['add', __failoverd_nodes[__failoverd_node].host, '--name', __failoverd_node, '--yes', '--json']
         + __failoverd_add_options }}
  register: __failoverd_add
  changed_when: (__failoverd_add.stdout | default('{}', true) | from_json).changed | default(false)
  when: __failoverd_node in __failoverd_joining

- name: Remove the node {{ __failoverd_node }}
  ansible.builtin.command:
    argv: "{{ __failoverd_program + ['remove', __failoverd_node, '--yes', '--json'] }}"
  register: __failoverd_remove
  changed_when: (__failoverd_remove.stdout | default('{}', true) | from_json).changed | default(false)
  when: __failoverd_node in __failoverd_leaving
