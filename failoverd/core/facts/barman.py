"""Recognize and remove Barman's option --partial in a restore_command.

With it, Barman returns the segment that it is still receiving, padded to its full size. Barman
writes the option itself during a restore. A standby asks the archive as soon as its stream ends,
and replaces its own copy with the answer. Source: KeepFileRestoredFromArchive in xlogarchive.c.
"""

PARTIAL = "((barman-wal-restore|get-wal)[^;|&]*) (-[zj]*P[zj]*|--part[a-z]*)(?![A-Za-z-])"
"""Matches the option, in Python and in PostgreSQL. Group 1 precedes it."""

CORRECTED_COMMAND = f"""
select regexp_replace(setting, $${PARTIAL}$$, $$\\1$$, $$g$$) as corrected
  from (select setting from pg_file_settings where lower(name) = $$restore_command$$
         order by seqno desc limit 1) configured
 where setting ~ $${PARTIAL}$$"""  # noqa: S608 - constants
"""A query for the command without that option. It returns no row if there is nothing to remove.

The server edits the command, which may contain a secret. It is taken from the configuration files,
because PostgreSQL 13 applies a new one only at its next start.
"""
