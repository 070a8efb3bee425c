---
# A mistake in the list of nodes or in a secret is refused before the first change.
- name: Compare the inventory with the cluster
  ansible.builtin.import_tasks: inspect_nodes.yml

- name: Compare the secrets with their files
  ansible.builtin.import_tasks: inspect_secrets.yml

- name: Let root log in to the nodes
  ansible.builtin.import_tasks: login.yml
  when: failoverd_manage_login | bool

- name: Install or upgrade the package
  ansible.builtin.import_tasks: package.yml

- name: Write the new secrets
  ansible.builtin.import_tasks: write_secrets.yml
  vars:
    __failoverd_files: "{{ __failoverd_new_secrets }}"

- name: Accept the hosts that have been replaced
  ansible.builtin.include_tasks: replace_node.yml
  loop: "{{ __failoverd_states | dict2items | rejectattr('value.up') | map(attribute='key') | select('in', failoverd_replaced_nodes) | list }}"
  loop_control:
    loop_var: __failoverd_node

- name: Add and remove nodes
  ansible.builtin.include_tasks: change_nodes.yml
  when: (__failoverd_joining + __failoverd_leaving) | length > 0

- name: Write the configuration
  ansible.builtin.import_tasks: configure.yml
  vars:
    __failoverd_members: "{{ __failoverd_wanted }}"

# If this fails, so does the real run, which reports the reason.
- name: Ask which kind of replication suits the cluster
  ansible.builtin.command:
    argv: "{{ __failoverd_setup | flatten | reject('eq', '--keeper') | list + ['--print'] }}"
  register: __failoverd_proposal
  changed_when: false
  failed_when: false
  check_mode: false
  when:
    - "'synchronous' not in failoverd_cluster | combine(__failoverd_kept_replication)"
    - not __failoverd_is_predicted

- name: Add that replication to the configuration
  ansible.builtin.include_tasks: configure.yml
  vars:
    __failoverd_members: "{{ __failoverd_wanted }}"
  when: __failoverd_proposed_replication | length > 0

# Otherwise the files would hold secrets that the servers do not accept, until the next run.
- name: Verify that a rotation can reach every server
  ansible.builtin.command:
    argv: "{{ __failoverd_setup | flatten + ['--print'] }}"
  register: __failoverd_rehearsal
  changed_when: false
  failed_when: __failoverd_rehearsal.rc != 0 and 'ready' not in __failoverd_rehearsal.stdout | default('{}', true) | from_json
  check_mode: false
  when:
    - __failoverd_rotated_secrets | length > 0
    - __failoverd_is_running
    - not (ansible_check_mode and (__failoverd_lacks_package or __failoverd_template is changed))

- name: Replace the rotated secrets
  ansible.builtin.import_tasks: write_secrets.yml
  vars:
    __failoverd_files: "{{ __failoverd_rotated_secrets }}"

- name: Apply the configuration and the secrets
  ansible.builtin.import_tasks: apply.yml
