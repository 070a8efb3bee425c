---
# `ready` is present once every step is done. The last task repeats a check that failed or is outdated.
- name: Set up the hosts and start the daemon
  ansible.builtin.command:
    argv: "{{ __failoverd_setup | flatten + ['--print' if ansible_check_mode else '--yes'] }}"
  register: __failoverd_result
  changed_when: (__failoverd_result.stdout | default('{}', true) | from_json).changed | default(false)
  failed_when:
    - "'ready' not in __failoverd_result.stdout | default('{}', true) | from_json"
    - __failoverd_result.rc != 0 or not ansible_check_mode
  check_mode: false
  when: not __failoverd_is_predicted

# A handler would be lost if a run failed after it had written the file.
- name: Reload or restart the daemon
  ansible.builtin.service:
    name: failoverd
    state: "{{ 'restarted' if __failoverd_running.needs_restart else 'reloaded' }}"
  vars:
    __failoverd_running: "{{ (__failoverd_candidate.stdout | from_json).running }}"
  register: __failoverd_reload
  when:
    - not __failoverd_lacks_package
    - __failoverd_running is mapping
    - (__failoverd_running.differences + __failoverd_rotated_secrets) | length > 0

- name: Set PostgreSQL's parameters
  ansible.builtin.command:
    argv: >-
      {{ __failoverd_program + ['set', '--json', '--dry-run' if ansible_check_mode else '--yes']
         + lookup('ansible.builtin.template', 'parameters.yaml.j2') | from_yaml }}
  register: __failoverd_parameters
  changed_when: (__failoverd_parameters.stdout | default('{}', true) | from_json).changed | default(false)
  check_mode: false
  when:
    - failoverd_postgres_parameters | length > 0
    - not (ansible_check_mode and (__failoverd_is_predicted or __failoverd_result is changed))

- name: Check that the cluster is ready for a failover
  ansible.builtin.command:
    argv: "{{ __failoverd_program + ['check'] }}"
  register: __failoverd_check
  until: __failoverd_check.rc == 0
  retries: 3
  delay: 5
  changed_when: false
  check_mode: false
  when:
    - failoverd_require_ready | bool
    - not (ansible_check_mode and (__failoverd_is_predicted or __failoverd_result is changed))
    - __failoverd_reload is changed or __failoverd_parameters is changed or not (__failoverd_result.stdout | from_json).ready | default(false)
