---
# Installs the configuration with the nodes in __failoverd_members. The daemon is not reloaded yet.
- name: Validate the configuration
  ansible.builtin.command:
    cmd: failoverd -c /dev/stdin check --config-only --json
    stdin: "{{ lookup('ansible.builtin.template', 'config.yaml.j2') }}"
  register: __failoverd_candidate
  changed_when: false
  check_mode: false
  when: not __failoverd_lacks_package

- name: Refuse a configuration that the daemon would not load
  ansible.builtin.fail:
    msg: "{{ __failoverd_running.reload_refusal }}"
  vars:
    __failoverd_running: "{{ (__failoverd_candidate.stdout | default('{}') | from_json).running | default({}, true) }}"
  when:
    - __failoverd_running.reload_refusal | default('', true) | length > 0
    - not (ansible_check_mode and __failoverd_new_secrets | length > 0)  # Their files are still missing.

- name: Install the configuration
  ansible.builtin.template:
    src: config.yaml.j2
    dest: "{{ __failoverd_config }}"
    owner: root
    group: failoverd
    mode: "0640"
  register: __failoverd_template
