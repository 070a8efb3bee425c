---
# meta/argument_specs.yml describes each variable. failoverd_mode has no default.

failoverd_package_file: ""
failoverd_package: failoverd

failoverd_cluster_name: main
failoverd_node_group: postgres
failoverd_removed_nodes: []
failoverd_replaced_nodes: []
failoverd_move_aside: false

failoverd_cluster: {}
failoverd_daemon: {}
failoverd_postgres_parameters: {}
failoverd_health_port: 0
failoverd_pg_hba_is_templated: false

failoverd_secrets: {}
failoverd_rotate_secrets: false

failoverd_manage_login: true
failoverd_login_user: ""

failoverd_require_ready: "{{ failoverd_mode == 'automatic' }}"
