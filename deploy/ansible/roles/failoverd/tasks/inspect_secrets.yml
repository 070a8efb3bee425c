---
# Loops run over the names of the files, so that no result contains a secret.
- name: Check the names and values of the secrets
  ansible.builtin.assert:
    that:
      - item is match('[A-Za-z0-9][A-Za-z0-9._-]*$') and item not in ['config.yaml', 'known_hosts']
      - failoverd_secrets[item] | default('', true) | string | trim | length > 0
    fail_msg: Each key of failoverd_secrets must be the name of a file of its own in /etc/failoverd, and have a value.
    quiet: true
  loop: "{{ failoverd_secrets | list }}"

- name: Read the checksums of the secret files
  ansible.builtin.stat:
    path: /etc/failoverd/{{ item }}
    follow: true
    checksum_algorithm: sha256
    get_attributes: false
    get_mime: false
  loop: "{{ failoverd_secrets | list }}"
  register: __failoverd_secret_files
  no_log: true

- name: List the secrets that differ from their files
  ansible.builtin.set_fact:
    __failoverd_changed_secrets: "{{ __failoverd_differing }}"
    __failoverd_rotated_secrets: >-
      {{ __failoverd_secret_files.results | selectattr('stat.exists') | map(attribute='item') | select('in', __failoverd_differing) | list }}
  vars:
    __failoverd_differing: "{{ lookup('ansible.builtin.template', 'changed_secrets.j2') | from_yaml or [] }}"

- name: Refuse to rotate a secret by accident
  ansible.builtin.assert:
    that: __failoverd_rotated_secrets | length == 0 or failoverd_rotate_secrets | bool
    fail_msg: >-
      These secrets differ from their files in /etc/failoverd: {{ __failoverd_rotated_secrets | join(', ') }}.
      To rotate them, add: -e failoverd_rotate_secrets=true
    quiet: true

# All clusters share the files.
- name: Refuse a rotation that would skip a server
  ansible.builtin.assert:
    that: __failoverd_down | length == 0
    fail_msg: "A rotation needs every server. First start {{ __failoverd_down | join(', ') }}."
    quiet: true
  vars:
    __failoverd_down: >-
      {{ [__failoverd_status.stdout | from_json] | flatten | map(attribute='nodes') | map('dict2items') | flatten
         | rejectattr('value.up') | map(attribute='key') | reject('in', failoverd_removed_nodes) | list }}
  when: __failoverd_rotated_secrets | length > 0 and __failoverd_is_running
