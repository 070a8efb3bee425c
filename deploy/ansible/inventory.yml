---
# The database hosts. At least one runs PostgreSQL; the others may have only its packages.
postgres:
  hosts:
    pg1:
      ansible_host: 192.0.2.11
    pg2:
      ansible_host: 192.0.2.12

# The host that runs the daemon. roles/failoverd/defaults/main.yml lists all variables.
failoverd:
  hosts:
    monitor:
      ansible_host: 192.0.2.1
  vars:
    failoverd_package_file: "{{ playbook_dir }}/failoverd.deb"
    failoverd_mode: automatic
    failoverd_health_port: 8008  # for HAProxy; leave it out if applications list all hosts
    failoverd_cluster: {}  # further keys of the configuration; replication is synchronous by default
    failoverd_secrets:
      password: "{{ vault_failoverd_password }}"
      replication: "{{ vault_failoverd_replication }}"
      health: "{{ vault_failoverd_health }}"

    # `failoverd setup` logs in to the database hosts from this host. These two lines lend it your
    # SSH agent for the run, so that no administrator's key has to be stored here.
    ansible_ssh_extra_args: -o ForwardAgent=yes
    ansible_become_flags: -H -S -n --preserve-env=SSH_AUTH_SOCK

all:
  vars:
    ansible_user: deploy
    ansible_pipelining: true
