---
argument_specs:
  main:
    short_description: Install failoverd and keep a PostgreSQL cluster under its monitoring
    description:
      - Apply the role to the host that runs the daemon. Its nodes are the hosts of an inventory group.
      - A node's name is its inventory name, and its address is its C(ansible_host). The host variable
        C(failoverd_node) overrides or adds keys of the node, such as C(host), C(priority) or C(site).
    options:
      failoverd_mode:
        description:
          - The value of C(failover.mode). Choose C(automatic) only if applications can find a new
            primary, and no other failover manager runs.
        type: str
        required: true
        choices: [automatic, manual, observe]
      failoverd_package_file:
        description: The Debian package or RPM on the control node. A different file is an upgrade.
        type: str
        default: ""
      failoverd_package:
        description:
          - The package in your own repository, if there is no I(failoverd_package_file). To upgrade,
            name a version, as in C(failoverd=1.2.3) for apt or C(failoverd-1.2.3) for dnf.
        type: str
        default: failoverd
      failoverd_cluster_name:
        description: The cluster's name in the configuration. For several clusters, apply the role once for each.
        type: str
        default: main
      failoverd_node_group:
        description: The inventory group of the database hosts.
        type: str
        default: postgres
      failoverd_removed_nodes:
        description: The nodes to take out of the cluster. No other node is ever removed.
        type: list
        elements: str
        default: []
      failoverd_replaced_nodes:
        description:
          - The nodes whose old hosts are gone for good. Their new host keys are trusted, and their
            empty hosts become standbys. This implies I(failoverd_move_aside).
        type: list
        elements: str
        default: []
      failoverd_move_aside:
        description: Whether to move aside the unused default cluster on a host that becomes a standby.
        type: bool
        default: false
      failoverd_cluster:
        description:
          - Keys of C(clusters.NAME), except C(nodes). Omitted keys have failoverd's defaults.
          - Unless you set C(synchronous), the installed file keeps that key and C(keeper). A file
            without them gets C(managed), with a keeper if one can run.
        type: dict
        default: {}
      failoverd_daemon:
        description: The C(daemon) section. A change restarts the daemon.
        type: dict
        default: {}
      failoverd_postgres_parameters:
        description:
          - PostgreSQL's parameters, which C(failoverd set) gives these values on every node. A null
            value resets one, and a list is joined with commas. The role restarts no server.
        type: dict
        default: {}
      failoverd_health_port:
        description: The port for load balancer health checks on each node. With 0, none are installed.
        type: int
        default: 0
      failoverd_pg_hba_is_templated:
        description: Whether your own template owns C(pg_hba.conf). failoverd then only verifies it.
        type: bool
        default: false
      failoverd_secrets:
        description:
          - The contents of files in C(/etc/failoverd), by file name.
          - If C(password), C(replication), C(health) or C(id_ed25519) is left out, failoverd generates
            it once. Other names are for files that the configuration refers to, such as a token.
        type: dict
        default: {}
      failoverd_rotate_secrets:
        description: Whether a secret may be replaced. Otherwise a changed value stops the run.
        type: bool
        default: false
      failoverd_manage_login:
        description:
          - Whether to add each node's user, port and host keys to root's SSH configuration on the
            daemon's host. The role installs no private key there.
        type: bool
        default: true
      failoverd_login_user:
        description:
          - The user as whom C(failoverd setup) logs in to the nodes, which is root or has C(sudo)
            without a password. The default is each node's C(ansible_user).
        type: str
        default: ""
      failoverd_require_ready:
        description: Whether the run fails if C(failoverd check) does. The default is true if the mode is C(automatic).
        type: bool
