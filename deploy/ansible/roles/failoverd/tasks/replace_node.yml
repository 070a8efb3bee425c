---
# `setup` then finds the host empty, and makes it a standby.
- name: Wait until the daemon has reached the new host of {{ __failoverd_node }}
  ansible.builtin.command:
    argv: "{{ __failoverd_program + ['status', '--json'] }}"
  register: __failoverd_status_now
  until: (__failoverd_status_now.stdout | from_json).nodes[__failoverd_node].host in ['ok', 'misconfigured', 'rejected']
  retries: 30
  delay: 2
  changed_when: false
  check_mode: false

- name: Accept the host key of {{ __failoverd_node }}  # noqa: no-handler
  ansible.builtin.command:
    argv: "{{ __failoverd_program + ['accept', __failoverd_node, '--yes'] }}"
  changed_when: true
  when: "'host_key' in (__failoverd_status_now.stdout | from_json).nodes[__failoverd_node].changed"
