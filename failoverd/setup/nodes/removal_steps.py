"""Plans the steps that take a node out of the cluster."""

from collections.abc import Iterator

from failoverd.setup.hosts.findings import Found
from failoverd.setup.nodes.removal import SERVER_KEYS, Removal, daemon_manages_synchronous
from failoverd.setup.record.record_entry import Entry
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.setup.steps.synchronous import refuse_if_commits_would_hang, synchronous_steps
from failoverd.text import sql_literal


def release_steps(removal: Removal) -> Iterator[Step]:
    """Yield the steps that remove the node from synchronous_standby_names.

    Raises SetupError if commits would hang without the node.
    """
    names, addresses, members = removal.notes["names"], removal.notes["addresses"], removal.members
    if daemon_manages_synchronous(removal) or not (
        addresses or removal.name in removal.status["nodes"]
    ):
        return
    refuse_if_commits_would_hang(members[0], removal.name, names, addresses)
    # Standbys without an application_name of their own share a default one.
    shared = {m.server.sql["own_name"] or "walreceiver" for m in members if not m.is_primary}
    yield from synchronous_steps(members, set(names) - shared)


def stop_steps(removal: Removal) -> Iterator[Step]:
    if isinstance(removal.host, Found) and removal.notes["server"]:
        arguments = dict(zip(SERVER_KEYS, removal.notes["server"], strict=True))
        arguments["detaches"] = "" if removal.is_former_primary else "yes"
        title = "stop PostgreSQL, and do not start it at boot"
        if arguments["detaches"]:
            title += "\nclear its primary_conninfo and primary_slot_name"
            if removal.status["synchronous"]["mode"] != "unmanaged":
                arguments["releases"] = "yes"
                title += ", and failoverd's synchronous_standby_names"
        yield Step(removal.name, title, Kind.RETIRE, arguments, reversible=False)


def drop_slot_steps(removal: Removal) -> Iterator[Step]:
    """Yield the steps that drop the node's replication slots, on every server that has one."""
    for member in removal.members:
        for slot in member.server.sql["slots"]:
            is_foreign = slot["active"] and slot["address"] not in removal.notes["addresses"]
            if slot["name"] in removal.notes["slots"] and not is_foreign:
                name = sql_literal(slot["name"])
                yield steps.sql_step(
                    member,
                    f"drop the replication slot {slot['name']}",
                    f"select count(*) = 0 from pg_replication_slots where slot_name = {name}",
                    _DROP_SLOT.format(name=name),
                )


_DROP_SLOT = """\
do $$ begin
  for attempt in 1..100 loop
    begin
      perform pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = {name};
      perform pg_drop_replication_slot(slot_name) from pg_replication_slots
       where slot_name = {name};
      return;
    exception when object_in_use then
      if attempt = 100 then raise; end if;
      perform pg_sleep(0.05);
    end;
  end loop;
end $$;
"""
"""SQL that drops a replication slot, after terminating any WAL sender that still uses it."""


def rule_steps(removal: Removal) -> Iterator[Step]:
    """Yield the steps that remove the node's addresses from the other nodes' pg_hba.conf."""
    leaving = tuple(f" {address}/" for address in removal.notes["addresses"])
    for member in removal.members:
        for block, arguments in removal.session.record.rules_on(member.name).items():
            rules = arguments["rules"].splitlines()
            # The first rule admits failoverd itself or the local health checks.
            staying = rules[:1] + [
                rule
                for rule in rules[1:]
                if rule.startswith(steps.KEEPER_RULE) or not any(at in rule for at in leaving)
            ]
            # The record is written first, so after an interruption it may be ahead of the file.
            if staying != rules or removal.session.unfinished.of(removal.name):
                yield steps.access_rules(member, staying, block)


def disconnect_steps(removal: Removal) -> Iterator[Step]:
    """Yield the steps that end the replication connections of a server that cannot be stopped."""
    for member in removal.members:
        for standby in member.server.sql["standbys"]:
            if standby["address"] in removal.notes["addresses"]:
                address = sql_literal(standby["address"])
                senders = f"from pg_stat_replication where client_addr = {address}"
                yield steps.sql_step(
                    member,
                    f"end the replication connection from {standby['address']}",
                    f"select count(*) = 0 {senders}",
                    f"select pg_terminate_backend(pid) {senders};",
                )


def recorded_host_keys(removal: Removal) -> Iterator[tuple[Entry, list[str], bool]]:
    """Yield each addition to known_hosts, its lines for the node, and whether it has no others."""
    addresses = removal.notes["addresses"]
    for entry in removal.session.record.on_host_of(""):
        lines = entry.arguments["text"].splitlines() if entry.kind == Kind.LINES else []
        own = [line for line in lines if line.split()[0].lstrip("[").split("]")[0] in addresses]
        if own:
            yield entry, own, own == lines


def host_key_steps(removal: Removal) -> Iterator[Step]:
    """Yield the steps that remove the node from known_hosts, so that a new host can replace it."""
    by_file: dict[str, list[str]] = {}
    for entry, lines, _ in recorded_host_keys(removal):
        by_file.setdefault(entry.path, []).extend(lines)
    for path, lines in by_file.items():
        title = f"{path}: remove the SSH host keys of {removal.name}"
        yield steps.known_hosts(path, lines, "").removal(title).routine("known_hosts")
