# Example configuration with every key, at its default if it has one. See docs/configuration.md.
# Durations: 250ms, 5s, 10min, 1h. Sizes: 64kB, 16MB, 1GB. Only `nodes` is required.
# If bin_dir or data_dir is omitted, the installation is detected from the running server.
templated: []                           # config.yaml, pg_hba.conf: files that failoverd never edits (docs/automation.md)
clusters:
  main:
    nodes:                              # a standby's application_name must match its name here
      pg1: {host: 192.0.2.11, priority: 100}
      pg2:
        host: 192.0.2.12
        priority: 100                   # tiebreaker between standbys, higher wins; never: not a candidate
        postgres: {}                    # per-node overrides of the postgres, ssh and sql sections
        # site: east                    # on every node or on none (docs/sites.md)
        # replication_host: 10.1.0.12   # for primary_conninfo, if replication uses a separate network
        # transport: local              # overrides the cluster's transport
        ssh: {}
        sql: {}
        agent: {}                       # fence agent options (ip, plug) and secrets for this node
    transport: ssh                      # ssh | local (the daemon runs on the database host itself)
    postgres:
      port: 5432
      bin_dir: /usr/lib/postgresql/15/bin
      data_dir: /var/lib/postgresql/15/main
      service: ""                       # the systemd unit; if empty, pg_ctl and signals are used
      debian_cluster: ""                # e.g. 15/main, if Debian's pg_ctlcluster runs the server
      start_command: []                 # custom commands to start and cleanly stop the server
      stop_command: []
      command_timeout: 10s
      become: []                        # e.g. [sudo, -n, -u, postgres]; empty: the SSH user owns the data
      superuser: postgres
      socket_dir: /var/run/postgresql
      server_log: ""                    # log file quoted in reports; if empty, detected
      unrelated_managers: []            # e.g. [pacemakerd], if it only moves an IP address
      host_state_dir: ""                # failoverd's state on each database host; empty: ~/.failoverd
    sql:
      user: failoverd                   # `failoverd grants` prints the SQL that creates this role
      password_file: /etc/failoverd/password
      # password: {credential: password}  # or {env: NAME}, {file: /path}, instead of password_file
      database: postgres
      sslmode: channel-binding          # needs ssl = on; or disable | prefer | require | verify-ca | verify-full
      # sslrootcert: /etc/failoverd/ca.pem
      # sslcert: /etc/failoverd/client.crt  # client certificate and key, if the servers require them
      # sslkey: /etc/failoverd/client.key
    ssh:
      user: postgres
      port: 22
      key_file: /etc/failoverd/id_ed25519
      known_hosts: /etc/failoverd/known_hosts
      connect_timeout: 5s
    detection:
      interval: 1s
      fresh_interval: 10s               # how often to test a new connection as well as the open session
      timeout: 1s
      failures: 3                       # failed rounds (and intervals without a sign of life) before acting
      write_check: true
      write_check_interval: 10s
      fast_path: true                   # act on conclusive evidence after two rounds
      busy_limit: 60s
      recovery_limit: 5min
      half_hung_after: 30s
    failover:
      mode: automatic                   # automatic | manual (alert and wait for an operator) | observe
      max_data_loss: 16MB               # 0 allows no loss
      cooldown: 10min
      max_per_day: 3
      cooldown_mode: prefer_restart     # prefer_restart (fail over if no restart is possible) | strict
      # max_unseen_writes: 10s          # limit an isolated primary's lost writes by time (docs/data-loss.md)
      max_commit_stall: 20s             # replace a primary that cannot commit for this long; null: never
      restart: true                     # restart crashed servers where that is safe (docs/restarts.md)
      # restart_without_standbys: true  # restart the primary while a standby is unreachable; by default,
                                        # only if that standby could not commit after a promotion
      on_crash: failover                # failover | restart
      across_sites: manual              # manual | automatic: whether a failover may leave the primary's site
      salvage: true                     # copy missing WAL from the old primary first (docs/data-loss.md)
      salvage_rate: 0                   # bytes per second, e.g. 50MB; 0 is unlimited
      # rto: 15s                        # `failoverd check` fails if an outage could last longer
      on_clean_stop: failover           # failover | wait
      on_half_hung: wait                # wait | failover
      on_unwritable: wait               # wait | failover
      on_split_brain: fence             # fence (stop a former primary that accepts writes) | alert
    fencing:
      require: proof
      # ladder: [stop, {dead_man: {}}]  # tried in order until one succeeds (docs/fencing.md)
                                        # stop is short for {stop: {}}. These methods may follow it:
      #  - agent:
      #      path: /usr/sbin/fence_ipmilan
      #      options: {lanplus: 1, username: admin, power_timeout: 5}
      #      secrets: {password: {file: /etc/failoverd/bmc}}
      #      timeout: 20s
      #  - command: {argv: [/usr/local/bin/fence], timeout: 20s}
      #  - dead_man: {ttl: 5s, standbys: [pg2]}   # must be last; standbys defaults to all standbys
    limits:
      fence: 20s
      freeze: 5s
      promote: 60s
      confirm: 10s
      salvage: 60s
      slots: 30s                        # for copying logical slots, before PostgreSQL 17
      stop_fast: 5s                     # within fence: time for a clean shutdown before SIGQUIT
      stop_immediate: 2s                # within fence: time between SIGQUIT and SIGKILL
      start: 60s                        # for restarting the old primary when a failover is reverted
      redirect: 10s
      # rejoin: 12h                     # for each step of a rejoin or rebuild; by default there is no limit
      stall: 10min                      # how long a replay, rewind or copy may make no progress
    # synchronous: managed              # managed | strict (commits always wait) | unmanaged; if you write
                                        # this key, a keeper runs only if you write `keeper` too
    synchronous_count: 1
    synchronous_from: any               # or other_site
    logical_slots: keep                 # or report (docs/logical-slots.md)
    # keeper:                           # this host stores WAL and acknowledges commits (docs/keeper.md)
    #   directory: /var/lib/failoverd/wal   # holds table data
    #   max_size: 8GB
    replication:                        # how standbys connect; switchover and rejoin require a user
      # user: failoverd_replication     # a role with REPLICATION (docs/switchover.md); "" for none
      # password_file: /etc/failoverd/replication   # or password: {credential: NAME}
      database: postgres
      sslmode: channel-binding
      sslrootcert: ""
      sslcert: ""                       # client certificate and key, if the servers require them;
      sslkey: ""                        # both paths are on the database hosts
    rejoin: auto                        # auto | manual (failoverd rejoin NODE)
    rejoin_delay: 60s                   # how long an old primary stays stopped before it rejoins;
                                        # without this key, only one with lost commits waits
    rebuild:                            # how a full copy of a node is made (docs/rebuild.md)
      automatic: true                   # also rebuild a standby whose WAL is gone
      max_rate: 0                       # limit per second for pg_basebackup, such as 50MB
      # pgbackrest: {stanza: main}      # restore a backup first, and use pg_basebackup only if that fails
      command: []                       # or your own command, which restores into {data_dir}
    accept_differences: []              # keys from `failoverd diff` that are intended (docs/differences.md)
    switchover:
      max_lag: 16MB                     # a standby with more lag is refused as a switchover target
      checkpoint: 60s                   # the switchover is aborted if the checkpoint takes longer
    redirect: []                        # routes applications to the primary (docs/redirect.md), for example:
      #  - haproxy:
      #      socket: /run/haproxy/admin.sock   # or host: and port: 9999
      #      backend: postgres          # one server per node, with the same name; or servers: {pg1: a}
      #      endpoint: 192.0.2.5:5432   # where applications connect; failoverd verifies redirects there
      #      agent: {listen: 192.0.2.1, ports: {pg1: 9201, pg2: 9202}}
      #      timeout: 3s
      #      readers: {max_lag: 5s, fallback: primary, backend: postgres_read}
      #  - name: haproxy2               # alternative: a single server whose address is updated
      #    haproxy: {host: 192.0.2.5, backend: pg, server: primary, addresses: {pg1: 192.0.2.11}}
      #  - pgbouncer:
      #      host: 192.0.2.6
      #      user: failoverd
      #      password: {file: /etc/failoverd/pgbouncer}
      #      sslmode: prefer
      #      databases: {app: "dbname=app pool_size=20"}
      #      file: /etc/pgbouncer/failoverd.ini
      #      transport: ssh             # or local
      #      ssh: {user: pgbouncer}
      #      pause_timeout: 2s
      #      readers: {suffix: _read, file: /etc/pgbouncer/failoverd-read.ini}
      #  - virtual_ip: {address: 192.0.2.100/24, interface: eth0, interfaces: {pg2: eth1}, become: sudo -n}
      #  - dns:
      #      server: 192.0.2.53
      #      zone: example.com
      #      record: primary
      #      ttl: 5
      #      name_servers: [192.0.2.54] # the default is the zone's NS records
      #      readers: {record: replica, fallback: none}
      #      key: {name: failoverd, algorithm: hmac-sha256, secret: {file: /etc/failoverd/tsig}}
      #  - command: {argv: [/usr/local/bin/redirect], check: false}
    # application:                      # tried on every candidate, and after each change of roles
    #   connection: host=192.0.2.100 dbname=app user=app
    #   password: {file: /etc/failoverd/application}
    #   query: select 1 from orders limit 1
    # health_checks: {listen: 192.0.2.1, ports: {pg1: 8001, pg2: 8002}}   # docs/load-balancers.md
daemon:
  listen: 127.0.0.1:9187                # status page, metrics and API; read-only without a token
  # tls: {cert_file: /etc/failoverd/tls.crt, key_file: /etc/failoverd/tls.key, client_ca_file: /etc/failoverd/ca.crt}
  # token_file: /etc/failoverd/token    # authorizes commands over HTTPS
  # site: north                         # the site of this host and its keeper
  state_dir: /var/lib/failoverd         # journal and reports; must be on a local disk
  journal_size: 1GB                     # the oldest entries are deleted first
  journal_age: 366d
  control_socket: /run/failoverd/control.sock
  ssh_connections: 400                  # idle connections kept open, across all clusters
  log: {format: json, level: info}      # json | console; debug | info | warning | error
  leadership:
    kind: none                          # none | etcd (leader election; docs/several-daemons.md)
    # endpoints: [https://192.0.2.21:2379, https://192.0.2.22:2379, https://192.0.2.23:2379]
    # ttl: 5s                           # lease duration; no daemon acts this long after the leader dies
    # user: failoverd
    # password_file: /etc/failoverd/etcd-password
    # ca_file: /etc/failoverd/etcd-ca.crt
    # cert_file: /etc/failoverd/etcd.crt
    # key_file: /etc/failoverd/etcd.key
    # plaintext: false                  # true allows http:// endpoints on other hosts
    # prefix: /failoverd/
    # name: monitor1                    # name shown to the other daemons; defaults to the host name
    # address: https://monitor1.example.com:9187
  notify: []                            # notification targets, in addition to alerts, for example:
  #  - webhook: {url: https://example.com/hook, secret: {file: /etc/failoverd/hook}, timeout: 5s}
  #  - {name: chat, webhook: {url_secret: {file: /etc/failoverd/chat}}}
  #  - command: {argv: [/usr/local/bin/notify], timeout: 20s}
