---
__failoverd_config: /etc/failoverd/config.yaml
__failoverd_document: "{{ __failoverd_installed.content | default('') | b64decode | from_yaml or {} }}"
__failoverd_sections: "{{ __failoverd_document.clusters | default({}) }}"
__failoverd_is_templated: "{{ 'config.yaml' in __failoverd_document.templated | default([]) }}"

# Unless a variable sets `synchronous`, the file keeps its kind of replication, or gets the one that
# `failoverd setup` proposes. Only setup knows whether a keeper can run, and how large it may be.
__failoverd_kept_replication: >-
  {{ __failoverd_sections[failoverd_cluster_name] | default({}) | dict2items
     | selectattr('key', 'in', ['synchronous', 'keeper']) | items2dict }}
__failoverd_proposed_replication: >-
  {{ (__failoverd_proposal.stdout | default('{}', true) | from_json).lines | default([], true)
     | selectattr('place', 'eq', 'clusters.' ~ failoverd_cluster_name) | map(attribute='add') | flatten
     | select('match', '(synchronous|keeper):') | map('from_yaml') | list | combine }}
__failoverd_replication: >-
  {{ {} if 'synchronous' in failoverd_cluster else __failoverd_kept_replication | combine(__failoverd_proposed_replication) }}

# `groups` does not depend on --limit or on which hosts are reachable.
__failoverd_inventory: "{{ groups[failoverd_node_group] | default([]) }}"
__failoverd_wanted: "{{ __failoverd_inventory | reject('in', failoverd_removed_nodes) | list }}"
__failoverd_joining: "{{ __failoverd_wanted | reject('in', __failoverd_known) | list if __failoverd_known else [] }}"
__failoverd_leaving: "{{ __failoverd_known | select('in', failoverd_removed_nodes) | list }}"
__failoverd_new_secrets: "{{ __failoverd_changed_secrets | reject('in', __failoverd_rotated_secrets) | list }}"

__failoverd_program: [failoverd, --cluster, "{{ failoverd_cluster_name }}"]
__failoverd_setup:
  - "{{ __failoverd_program }}"
  - [setup, --json, --start-gate]
  - "{{ ['--keeper'] if failoverd_cluster.keeper | default(none) is not none else [] }}"
  - "{{ ['--health-port', failoverd_health_port | string] if failoverd_health_port | int else [] }}"
  - "{{ ['--port', failoverd_cluster.postgres.port | string] if failoverd_cluster.postgres.port is defined else [] }}"
  - "{{ __failoverd_add_options }}"
__failoverd_add_options: "{{ ['--move-aside'] if failoverd_move_aside | bool or failoverd_replaced_nodes else [] }}"

# Two builds can have one version number, so the contents are compared.
__failoverd_formats:
  deb:
    is_installed: >-
      [ "$(dpkg-query --show --showformat '${db:Status-Status}' failoverd)" = installed ] &&
      [ "$(dpkg-query --control-show failoverd md5sums)" = "$(dpkg-deb --info /var/cache/failoverd.deb md5sums)" ]
    reinstall: [dpkg, --install, /var/cache/failoverd.deb]
  rpm:
    is_installed: >-
      build=$(rpm --query --queryformat '%{SHA256HEADER}' failoverd) &&
      [ "$build" = "$(rpm --query --queryformat '%{SHA256HEADER}' --package /var/cache/failoverd.rpm)" ]
    reinstall: [rpm, --upgrade, --replacepkgs, --replacefiles, /var/cache/failoverd.rpm]
__failoverd_format: "{{ failoverd_package_file.rpartition('.')[2] }}"

# In check mode, failoverd cannot be asked about a state that earlier tasks have only predicted.
__failoverd_lacks_package: >-
  {{ ansible_check_mode and [__failoverd_copy, __failoverd_build, __failoverd_repository] | select('changed') | list | length > 0 }}
__failoverd_is_predicted: >-
  {{ __failoverd_lacks_package or (ansible_check_mode and [
       __failoverd_ssh_config, __failoverd_known_hosts, __failoverd_template,
       {'changed': __failoverd_changed_secrets | length > 0}
     ] | select('changed') | list | length > 0) }}
