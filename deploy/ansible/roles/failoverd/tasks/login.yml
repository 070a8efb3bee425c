---
# Ansible has verified these hosts, so their keys can be trusted as far as its own connection.
- name: Read the SSH host keys of the nodes
  ansible.builtin.raw: cat /etc/ssh/ssh_host_*_key.pub
  delegate_to: "{{ item }}"
  loop: "{{ __failoverd_wanted + __failoverd_leaving | select('in', __failoverd_inventory) | list }}"
  register: __failoverd_host_keys
  ignore_unreachable: true
  changed_when: false
  check_mode: false

- name: Stop if a node that stays in the cluster is unreachable
  ansible.builtin.assert:
    that: __failoverd_unreachable | length == 0
    fail_msg: >-
      Nothing was changed, because Ansible cannot reach {{ __failoverd_unreachable | join(', ') }}.
      If a host is gone for good, add it to failoverd_removed_nodes.
    quiet: true
  vars:
    __failoverd_unreachable: >-
      {{ __failoverd_host_keys.results | select('unreachable') | map(attribute='item') | select('in', __failoverd_wanted) | list }}

- name: Tell root's ssh how to log in to each node
  ansible.builtin.blockinfile:
    path: /root/.ssh/config
    marker: "# {mark} failoverd node {{ item }}"
    block: |
      Host {{ __failoverd_nodes[item].host }}
        User {{ failoverd_login_user or hostvars[item].ansible_user | default(ansible_user) | default('root') }}
        Port {{ __failoverd_nodes[item].ssh.port | default(failoverd_cluster.ssh.port) | default(22) }}
    create: true
    mode: "0600"
  loop: "{{ __failoverd_host_keys.results | map(attribute='item') | list }}"
  register: __failoverd_ssh_config

- name: Add the host keys to root's known hosts
  ansible.builtin.blockinfile:
    path: /root/.ssh/known_hosts
    marker: "# {mark} failoverd node {{ item.item }}"
    block: |
      {% set port = __failoverd_nodes[item.item].ssh.port | default(failoverd_cluster.ssh.port) | default(22) | int %}
      {% set host = __failoverd_nodes[item.item].host %}
      {% for key in item.stdout_lines | select('match', 'ssh-|ecdsa-') %}
      {{ host if port == 22 else '[%s]:%s' | format(host, port) }} {{ key.split()[:2] | join(' ') }}
      {% endfor %}
    create: true
    mode: "0600"
  loop: "{{ __failoverd_host_keys.results | select('reachable') | list }}"
  loop_control:
    label: "{{ item.item }}"
  register: __failoverd_known_hosts
