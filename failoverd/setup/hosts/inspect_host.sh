# Prints facts about the host and its PostgreSQL servers as name=value lines, and changes nothing.
# Root sees all servers, and other users see only their own. say.sh, steps/server.sh,
# steps/sshd.sh and the functions that it uses of host_program/common/utilities.sh must be prepended.
set -u
LC_ALL=C PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin PGCONNECT_TIMEOUT=5
export LC_ALL PATH PGCONNECT_TIMEOUT
cd /

# Prints the query result as one line of JSON. The second attempt covers clusters whose superuser is
# not `postgres`.
ask() {
	for superuser in postgres "$owner"; do
		answer=$(sql -c "$QUESTION" 2>&1) || continue
		say superuser "$superuser"
		# Warnings at login, for example about collation versions, come before the result.
		say sql "$(printf '%s\n' "$answer" | sed -n '/^{/,$p')"
		say certificate "$(sql -c "select substring(pg_read_file(current_setting('ssl_cert_file'), 0, 100000, true)
			from '-----BEGIN CERTIFICATE-----([^-]*)')" 2>/dev/null | tr -d '\r\n')"
		return
	done
	say sql_error "$answer"
}

# Backup tools such as Barman report no replay position, which tells them from standbys under any name.
QUESTION="
select json_build_object(
  'system_identifier', (select system_identifier::text from pg_control_system()),
  'in_recovery', pg_is_in_recovery(),
  'version', current_setting('server_version_num')::int,
  'hba_file', current_setting('hba_file'),
  'ssl', current_setting('ssl')::bool,
  'can_turn_on_ssl', (select source <> 'command line' and current_setting('ssl_library') <> '' from pg_settings where name = 'ssl'),
  'has_ssl_rules', exists (select from pg_hba_file_rules where type in ('hostssl', 'hostnossl')),
  'has_earlier_passfile', (pg_stat_file('replication.pgpass', true)).size is not null,
  'keeps_wal', current_setting('wal_keep_size') <> '0' or current_setting('restore_command') <> '',
  'own_name', coalesce((select substring(setting from 'application_name *= *''?([^ '']+)')
                          from pg_settings where name = 'primary_conninfo'), ''),
  'conninfo', current_setting('primary_conninfo'),
  'conninfo_sum', encode(sha256(textsend(current_setting('primary_conninfo'))), 'hex'),
  'timeline', case when pg_is_in_recovery()
                then greatest((select timeline_id from pg_control_checkpoint()), (select received_tli from pg_stat_wal_receiver))
                else ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int end,
  'now', extract(epoch from now()),
  'daemons', (select coalesce(json_object_agg(address, last_query), '{}')
                from (select host(client_addr), extract(epoch from max(coalesce(state_change, backend_start)))
                        from pg_stat_activity where application_name ~ '^failoverd(/| observes/|_renews(_for)? |_releases )' and client_addr is not null
                       group by 1) sessions (address, last_query)),
  'slot', current_setting('primary_slot_name'),
  'replication_user', coalesce(substring(current_setting('primary_conninfo') from '(?:^| )user *= *''?([^ '']+)'), ''),
  'slots', (select coalesce(json_agg(json_build_object('name', slot_name, 'active', active, 'address', host(client_addr))), '[]')
              from pg_replication_slots left join pg_stat_replication on pid = active_pid and replay_lsn is not null
             where slot_type = 'physical' and not temporary),
  'scram_replicators', array(select rolname from pg_authid where rolreplication and not rolsuper and rolpassword like 'SCRAM%'),
  'logical_slots', array(select slot_name from pg_replication_slots where slot_type = 'logical' and not temporary order by 1),
  'allows_logical_slots', current_setting('wal_level') = 'logical' or current_setting('server_version_num')::int >= 190000,
  'restores_from_barman', current_setting('restore_command') ~ '^(sudo -u [a-z]+ )?[^ =]*barman[^;|&]*([|]+ *exit 1)?\$',
  'slot_limit', coalesce((select setting from pg_file_settings
                           where name = 'max_slot_wal_keep_size' and sourcefile like '%auto.conf' limit 1), ''),
  'own_slot_limit', btrim(pg_read_file('max_slot_wal_keep_size.record', 0, 20, true), chr(10)),
  'free_slots', current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots),
  'unlimited_slots_mb', (select (select coalesce(max(pg_current_wal_lsn() - restart_lsn), 0)::int8 >> 20 from pg_replication_slots)
                           from pg_settings where name = 'max_slot_wal_keep_size' and source = 'default' and not pg_is_in_recovery()),
  'apply_delay', nullif(current_setting('recovery_min_apply_delay'), '0'),
  'replay_paused', case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end,
  'synchronous_commit', current_setting('synchronous_commit'),
  'has_kept_wal', exists (select from pg_file_settings
                           where name = 'wal_keep_size' and setting = '1GB' and sourcefile like '%auto.conf'),
  'has_no_objects', (select max(oid) < 16384 from (select oid from pg_database union all select oid from pg_roles
                                                   union all select max(oid) from pg_class) objects),
  'synchronous', current_setting('synchronous_standby_names'),
  'synchronous_note', (select min(description) from pg_shdescription
                        where classoid = 'pg_authid'::regclass and description ~ '^failoverd synchronous: '),
  'flush_lag_s', (select extract(epoch from min(flush_lag)) from pg_stat_replication where replay_lsn is not null),
  'upstream', (select json_build_object('host', sender_host, 'port', sender_port, 'conninfo', conninfo)
                 from pg_stat_wal_receiver where status <> 'connecting'),
  'standbys', (select coalesce(json_agg(json_build_object('name', application_name, 'address', host(client_addr), 'user', usename)), '[]')
                 from pg_stat_replication where state = 'streaming' and client_addr is not null
                  and replay_lsn is not null and application_name !~ '^failoverd_keeper_'
                  and pid not in (select active_pid from pg_replication_slots
                                   where slot_type = 'logical' and active_pid is not null)),
  'keepers', (select coalesce(json_agg(application_name), '[]') from pg_stat_replication
               where state = 'streaming' and application_name ~ '^failoverd_keeper_'),
  'keeper_acknowledges', exists (select from pg_stat_replication where state = 'streaming'
                                    and application_name ~ '^failoverd_keeper_' and sync_state in ('sync', 'quorum')),
  'senders', (select count(*) from pg_stat_replication where application_name !~ '^failoverd_keeper_'),
  'max_wal_senders', current_setting('max_wal_senders')::int,
  'hba_errors', (select coalesce(json_agg(format('line %s: %s', line_number, error)), '[]')
                   from pg_hba_file_rules where error is not null and type is null),
  'passwords', (select coalesce(json_object_agg(rolname, coalesce(rolpassword, '')), '{}') from pg_authid
                 where rolname = any(string_to_array('$ROLES', ',')))
)"

# Find the postmasters. A postmaster's working directory is the data directory, and postmaster.pid
# contains its PID.
for process in /proc/[0-9]*; do
	program=$(readlink "$process/exe") || continue
	program=${program% (deleted)}
	case ${program##*/} in
	postgres | postmaster) ;;
	*) continue ;;
	esac
	pid=${process#/proc/}
	data_dir=$(readlink "$process/cwd") || continue
	own_pid=$(sed -n 's/^NSpid:.*[[:space:]]\([0-9]*\)$/\1/p' "$process/status")
	lock=$process/cwd/postmaster.pid
	[ "$(sed -n 1p "$lock" 2>/dev/null)" = "${own_pid:-$pid}" ] || continue
	say server "$pid"
	say data_dir "$data_dir"
	if [ "$(readlink "$process/ns/net")" != "$(readlink /proc/self/ns/net)" ] ||
		[ "$(readlink "$process/ns/pid")" != "$(readlink /proc/self/ns/pid)" ]; then
		say container yes
		continue
	fi
	bin_dir=${program%/*}
	say bin_dir "$bin_dir"
	port=$(sed -n 4p "$lock")
	say port "$port"
	socket_dir=$(sed -n 5p "$lock")
	# A relative socket directory starts at the data directory. "@" marks an abstract socket.
	case $socket_dir in
	'' | /* | @*) ;;
	.) socket_dir=$data_dir ;;
	*) socket_dir=$data_dir/$socket_dir ;;
	esac
	say socket_dir "$socket_dir"
	owner=$(stat -L -c %U "$process/cwd")
	say owner "$owner"
	say slot_room_mb "$(slot_room_mb "$process/cwd/pg_wal")"
	say home "$(getent passwd "$owner" | cut -d : -f 6)"
	# Use the unit only if the postmaster is its main process. A server started by hand runs in sshd's
	# unit, which must not be stopped.
	unit=$(sed -n 's,.*/\([^/]*\)\.service$,\1,p' "$process/cgroup" | head -n 1)
	[ -n "$unit" ] && [ "$(systemctl show -p MainPID "$unit" 2>/dev/null)" = "MainPID=$pid" ] || unit=
	cluster=$(tr '\0' '\n' <"$process/cmdline" | sed -n 's,^config_file=/etc/postgresql/\([^/]*/[^/]*\)/postgresql.conf$,\1,p')
	# Debian's unit starts the cluster at boot, however the running server was started.
	if [ -z "$unit" ] && [ -n "$cluster" ] && [ -d /run/systemd/system ]; then
		unit=postgresql@${cluster%%/*}-${cluster#*/}
		[ "$(systemctl show -p LoadState "$unit" 2>/dev/null)" != LoadState=not-found ] || unit=
	fi
	say unit "$unit"
	say debian_cluster "$cluster"
	# pg_upgrade 15 and later leave their logs if they fail. They set the next transaction ID before
	# restoring anything, and the next OID after moving the data. Source: src/bin/pg_upgrade/pg_upgrade.c.
	for log in "$data_dir"/pg_upgrade_output.d/*/log/pg_upgrade_utility.log; do
		[ ! -f "$log" ] || ! grep -q 'pg_resetwal" -f -x ' "$log" || grep -q 'pg_resetwal" -o ' "$log" || say failed_upgrade "${log%/*}"
	done
	say patroni_settings "$(cat "$data_dir/patroni.dynamic.json" 2>/dev/null)"
	ask
done

say host_name "$(uname -n)"
# Choose a path for the host program. Some systems have a read-only /usr.
if [ -w /usr/local ]; then
	program=/usr/local/libexec/failoverd-host
elif [ "$(id -u)" = 0 ]; then
	program=/opt/failoverd/failoverd-host
else
	program=$HOME/failoverd-host
fi
say program "$program"
say watched "$(sed -n 's/^PINNED_data_dir=//p' "$program" 2>/dev/null)"
for folder in /usr/local/libexec "${program%/*}"; do
	[ ! -e "$folder/failoverd-start-gate" ] || say has_start_gate yes
	[ ! -e "$folder/failoverd-templated" ] || say has_templated_rules yes
done
[ ! -d /run/systemd/system ] || say has_systemd yes
for unit in $(list_tunnel_units); do say tunnel "$unit"; done
say health_address "$(sed -n '/^ListenStream=\(.*:\)\{0,1\}[0-9]\{1,5\}$/{s/^[^=]*=//p;q;}' /etc/systemd/system/failoverd-health.socket 2>/dev/null)"
# The resident health check responder needs Python 3.6 and systemd 235.
for python in /usr/bin/python3 /usr/libexec/platform-python; do
	[ "$(systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')" -ge 235 ] || break
	"$python" -I -S -c 'import sys; sys.exit(sys.version_info < (3, 6))' </dev/null || continue
	say python "$python"
	break
done 2>/dev/null
command -v visudo >/dev/null || say lacks_sudo yes
say addresses "$(ip -o addr show 2>/dev/null | sed -n 's#.* inet6\{0,1\} \([^/ ]*\).*#\1#p')"
for key in /etc/ssh/ssh_host_*_key.pub; do
	[ ! -r "$key" ] || say host_key "$(cut -d ' ' -f 1,2 "$key")"
done
sshd_setting hostkey | while IFS= read -r key; do
	case $key in /etc/ssh/ssh_host_*_key) [ ! -r "$key.pub" ] || continue ;; esac
	! public=$(ssh-keygen -y -f "$key" 2>/dev/null </dev/null) || say host_key "$(echo "$public" | cut -d ' ' -f 1,2)"
done
accepts_key_type ssh-ed25519 || say refuses_ed25519 yes
for process in /proc/[0-9]*; do
	{ read -r name <"$process/comm"; } 2>/dev/null || continue
	case $name in
	patroni | repmgrd | pg_autoctl | pacemakerd | stolon-keeper) say manager "$name" ;;
	python*) ! tr '\0' '\n' 2>/dev/null <"$process/cmdline" | grep -qxE '(.*/)?patroni(\.py)?' || say manager patroni ;;
	esac
done
