# Prints what any failoverd has installed on this host as name=value lines, and changes nothing. The
# server need not run. hosts/say.sh, steps/server.sh, sshd.sh and authorized_key.sh must be prepended.
say_lines() { while IFS= read -r line; do say "$1" "$line"; done; }

[ ! -e "$data_dir" ] || owner=$(stat -L -c %U "$data_dir")
home=$(getent passwd "$owner" | cut -d : -f 6)
say owner "$owner"
say home "$home"

for file in /usr/local/libexec /opt/failoverd "$home"; do
	for name in host start-gate health templated; do
		[ ! -f "$file/failoverd-$name" ] || say "$name" "$(sha256sum "$file/failoverd-$name")"
	done
	sed -n 's/^PINNED_//p' "$file/failoverd-host" 2>/dev/null | say_lines pinned
done
[ ! -e "$sudoers" ] || say sudoers "$(sed -n '1s/.* //p' "$sudoers" 2>/dev/null)"
for file in /etc/systemd/system/*.service.d/*failoverd-start-gate.conf; do
	[ -e "$file" ] || continue
	unit=${file%.service.d/*}
	say gate_unit "${unit##*/}"
	sed -n 's/^ExecStartPre=\(.*failoverd-start-gate.*\)/\1/p' "$file" | say_lines gate_command
done
for file in /etc/systemd/system/*postgres*[0-9]*.service; do
	[ "$(readlink "$file")" != /dev/null ] || say masked_unit "${file##*/}"
done
for file in /etc/systemd/system/*.service.d/failoverd-upgraded.conf; do
	[ ! -e "$file" ] || say blocking_drop_in "$file"
done
[ -n "$data_dir" ] || exit 0

for name in standby.signal failoverd.guard replication.pgpass pgsql_tmp/replication.pgpass; do
	! { [ -e "$data_dir/$name" ] || [ -L "$data_dir/$name" ]; } || say data_file "$name"
done
[ -z "$(ls -A "$data_dir.failoverd" 2>/dev/null)" ] || say old_data "$data_dir.failoverd"
# A major upgrade leaves that directory behind if the path contains the version, as in 17/main.
for file in "${data_dir%/[1-9][0-9]/*}"/[1-9][0-9]/"${data_dir##*/}.failoverd"; do
	[ "$file" = "$data_dir.failoverd" ] || [ -z "$(ls -A "$file" 2>/dev/null)" ] || say old_data "$file"
done
for file in "${data_dir%/[1-9][0-9]/*}"/[1-9][0-9]/"${data_dir##*/}"; do
	[ "$file" = "$data_dir" ] || [ ! -f "$file/PG_VERSION" ] || [ -e "$file/postmaster.pid" ] || say other_version "$file"
done
state_dir=${state_dir:-$home/.failoverd}
[ ! -d "$state_dir" ] || say state_dir "$state_dir"
[ ! -e "$state_dir/lease$data_dir/armed.$(cut -d ' ' -f 1 "$state_dir/lease$data_dir/armed" 2>/dev/null)" ] || say armed yes
[ ! -s "$state_dir/lease$data_dir/pgpass" ] || say watcher_passfile "$state_dir/lease$data_dir/pgpass"
for file in "$state_dir"/gate/*"$data_dir"/closed; do
	[ ! -e "$file" ] || say gate_closed yes
done
as_owner sed -n "s/^primary_conninfo *=\(.*[ ']\)\{0,1\}user *= *'*\([^ ']*\).*/\2/p" \
	"$data_dir/postgresql.auto.conf" 2>/dev/null | tail -n 1 | say_lines replication_user
as_owner sed -n "s/^ *synchronous_standby_names *= *'\(.*\)' *\$/\1/p" \
	"$data_dir/postgresql.auto.conf" 2>/dev/null | tail -n 1 | say_lines synchronous

[ -n "$hba_file" ] || hba_file=/etc/postgresql/$debian_cluster/pg_hba.conf
[ -e "$hba_file" ] || hba_file=$data_dir/pg_hba.conf
say hba_file "$hba_file"
as_owner cat "$hba_file" 2>/dev/null | say_lines hba

# sshd may read another file for connections from another failoverd host.
for from in $from $(sed -n 's/^# failoverd at \([^ ]*\): begin$/\1/p' "$hba_file" 2>/dev/null); do
	find_file
	grep -s failoverd "$file" | say_lines key
done
