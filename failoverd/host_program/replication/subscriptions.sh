# Make the subscriptions with the OIDs in FD_subscriptions wait for synchronous replication. Their
# workers apply the new setting to their next transaction, without a restart.
verb_synchronize_subscriptions() {
	may_act
	exec 9<&-
	problem=''
	for subscription in $FD_subscriptions; do
		if output=$(printf '%s\n' "\\set oid $subscription" "$SYNCHRONIZE_SUBSCRIPTION" | sql 3); then
			[ "$output" != t ] || say changed "$subscription"
		else
			problem=$(complaint "$output")
		fi
	done
	[ -z "$problem" ] || not_done not_changed "$problem"
	finish 0 synchronized ""
}

# ALTER SUBSCRIPTION works only in the subscription's own database. It must neither wait for a
# receiver, nor fire that database's event triggers.
SYNCHRONIZE_SUBSCRIPTION="select count(*) > 0 as is_needed,
       format('%I', format('dbname=''%s''', regexp_replace(min(datname::text), '[\\\\'']', '\\\\\\&', 'g'))) as target
  from pg_subscription s join pg_database d on d.oid = subdbid
 where s.oid = :oid and lower(subsynccommit) in ('off', 'local', 'false', 'no', '0') \\gset
\\if :is_needed
\\connect -reuse-previous=on :target
set search_path = pg_catalog, pg_temp; set session_replication_role = replica;
set synchronous_commit = local; set lock_timeout = '1s';
select format('alter subscription %I set (synchronous_commit = on)', subname) from pg_subscription where oid = :oid \\gexec
\\echo t
\\endif"
