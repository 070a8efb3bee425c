"""Fill a journal with a long history."""

import sqlite3
from contextlib import closing

MANY = 20_000
PADDED = "{}" + " " * 2000

FILLED = """
WITH RECURSIVE number(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM number WHERE n < :many)
INSERT INTO records (cluster, at, epoch, incident, version, entry, machine)
SELECT cluster, at, :epoch + n * :each, :epoch > 0, version, entry, :machine
FROM number, (SELECT * FROM records WHERE cluster = 'main' AND epoch > 0 ORDER BY id LIMIT 1)
"""
"""SQL that inserts copies of one record, in one incident or in one incident each."""


def fill(path, *, epoch=0, each=0, machine=PADDED, many=MANY):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(FILLED, {"epoch": epoch, "each": each, "machine": machine, "many": many})
