"""A client that writes to the primary from its own host."""

from __future__ import annotations

from tests.lab.harness.server import BIN_DIR, DATABASE, SOCKET_DIR

# It connects over the Unix socket, so network faults do not affect its commits.
LOCAL_WRITER = f"""
n=0
while {BIN_DIR}/psql -X -q -h {SOCKET_DIR} -d {DATABASE} -c 'insert into of_its_own default values'
do
    n=$((n + 1))
    echo "$n $(date +%s.%N)" >>/var/lib/postgresql/acknowledged
done
"""
