---
- name: Check the inventory
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ item.otherwise }}"
    quiet: true
  loop:
    - holds: "{{ __failoverd_wanted | length > 0 }}"
      otherwise: The group {{ failoverd_node_group }} has no hosts. Set failoverd_node_group to the group of the database hosts.
    - holds: "{{ 'nodes' not in failoverd_cluster }}"
      otherwise: The nodes come from the inventory. Move failoverd_cluster.nodes to the host variable failoverd_node.
    - holds: "{{ (failoverd_cluster.failover | default({})).mode | default(failoverd_mode) == failoverd_mode }}"
      otherwise: failoverd_cluster.failover.mode contradicts failoverd_mode. Remove it.
    - holds: "{{ not failoverd_package_file or __failoverd_format in __failoverd_formats }}"
      otherwise: failoverd_package_file must end with .deb or .rpm.
    - holds: >-
        {{ ansible_play_hosts_all | map('extract', hostvars) | map(attribute='failoverd_node_group', default=failoverd_node_group)
           | select('eq', failoverd_node_group) | list | length <= 1 }}
      otherwise: Several hosts would monitor the group {{ failoverd_node_group }}. Give each host its own failoverd_node_group.
  loop_control:
    label: inventory

- name: Read the daemon's status
  ansible.builtin.command: failoverd status --json
  register: __failoverd_status
  changed_when: false
  failed_when: false
  check_mode: false

- name: Find out whether a stopped daemon has been set up
  ansible.builtin.stat:
    path: /etc/systemd/system/multi-user.target.wants/failoverd.service
  register: __failoverd_unit
  when: __failoverd_status.rc != 0

- name: Read the installed configuration
  ansible.builtin.slurp:
    src: "{{ __failoverd_config }}"
  register: __failoverd_installed
  failed_when: false
  no_log: true  # A handwritten file can contain passwords.

- name: List the nodes of the inventory and of the cluster
  ansible.builtin.set_fact:
    __failoverd_nodes: "{{ lookup('ansible.builtin.template', 'nodes.yaml.j2') | from_yaml }}"
    __failoverd_is_running: "{{ __failoverd_status.rc == 0 }}"
    __failoverd_clusters: "{{ __failoverd_running | map(attribute='cluster') | list or __failoverd_stopped | list }}"
    __failoverd_known: "{{ __failoverd_monitored.nodes | default({}) | list }}"
    __failoverd_hold: "{{ __failoverd_monitored.hold | default({}, true) }}"
    __failoverd_primary: "{{ __failoverd_own | map(attribute='primary') | list }}"
    __failoverd_states: "{{ __failoverd_own[0].nodes if __failoverd_own else {} }}"
  vars:
    __failoverd_running: "{{ [__failoverd_status.stdout | from_json] | flatten if __failoverd_status.rc == 0 else [] }}"
    __failoverd_own: "{{ __failoverd_running | selectattr('cluster', 'eq', failoverd_cluster_name) | list }}"
    __failoverd_stopped: "{{ __failoverd_sections if __failoverd_unit.stat.exists | default(false) else {} }}"
    __failoverd_monitored: "{{ __failoverd_own[0] if __failoverd_own else __failoverd_stopped[failoverd_cluster_name] | default({}) }}"

- name: Refuse a run that would harm the cluster
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ item.otherwise }}"
    quiet: true
  loop:
    - holds: "{{ __failoverd_is_templated or __failoverd_clusters in [[], [failoverd_cluster_name]] }}"
      otherwise: >-
        This daemon monitors {{ __failoverd_clusters | join(', ') }}, and the role would leave only {{ failoverd_cluster_name }}.
        To let the role keep the other clusters, first add `templated: [config.yaml]` to the configuration.
    - holds: "{{ __failoverd_changed_hosts | length == 0 }}"
      otherwise: >-
        These nodes have a new SSH host key: {{ __failoverd_changed_hosts | join(', ') }}.
        If their old hosts are gone for good, add them to failoverd_replaced_nodes.
    # `failoverd setup` would finish a major upgrade that its operator is still testing.
    - holds: "{{ __failoverd_hold | length == 0 }}"
      otherwise: "A restore or a major upgrade is in progress. Finish it first. For the next step, run: failoverd status"
    - holds: "{{ __failoverd_unlisted | length == 0 }}"
      otherwise: >-
        The cluster has nodes that are not in the group {{ failoverd_node_group }}: {{ __failoverd_unlisted | join(', ') }}.
        Add them to that group, or to failoverd_removed_nodes.
    - holds: "{{ __failoverd_primary | intersect(__failoverd_leaving) | length == 0 }}"
      otherwise: "{{ __failoverd_primary | join }} is the primary, so it cannot be removed. First run: failoverd switchover"
    - holds: "{{ __failoverd_is_running or (__failoverd_joining + __failoverd_leaving) | length == 0 }}"
      otherwise: "Adding or removing a node needs the daemon. First run: systemctl start failoverd"
  loop_control:
    label: cluster
  vars:
    __failoverd_changed_hosts: >-
      {{ __failoverd_states | dict2items | selectattr('value.changed.host_key', 'defined') | map(attribute='key')
         | reject('in', failoverd_replaced_nodes + failoverd_removed_nodes) | list }}
    __failoverd_unlisted: "{{ __failoverd_known | difference(__failoverd_inventory + failoverd_removed_nodes) | sort }}"
