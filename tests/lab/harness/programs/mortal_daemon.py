"""Run failoverd, and kill it with SIGKILL at each journal write that it has not died at before.

Usage: mortal_daemon.py before|after FILE ARGUMENT...

The daemon dies just before the write, or once the write is durable and before it has acted on it.
FILE lists the writes at which earlier daemons have died, so a series of daemons gets one write
further each time. One run of a procedure thus covers all of its writes. Until FILE exists, the
daemon is not killed.
"""

import os
import signal
import sys
from pathlib import Path

from failoverd.__main__ import main
from failoverd.core.state.states import StateName
from failoverd.journal.records import Record
from failoverd.journal.store import Journal


def describe(record: Record) -> str:
    """Name a write by the progress that it records, without times or counters."""
    machine, entry = record.machine, record.entry
    plan = machine.rolling_restart
    state = StateName.WATCHING if entry.to_state is StateName.STARTING else entry.to_state
    words = [state, getattr(machine.state, "preparation", ""), entry.answer]
    if plan is not None:
        words = [*plan.remaining[:1], plan.step, "ran" * plan.program_succeeded, *words]
        words.append("boot_id" * bool(plan.boot_id))
    words += [
        f"{node}:{job.job}{':begun' * job.begun}" for node, job in sorted(machine.jobs.items())
    ]
    return " ".join(filter(None, words))


def is_new_write(write: str, deaths: Path) -> bool:
    return deaths.exists() and write not in deaths.read_text().splitlines()


def die_at_new_writes(moment: str, deaths: Path) -> None:
    append = Journal.append

    async def append_or_die(journal: Journal, *records: Record) -> None:
        write = describe(records[-1])
        is_new = is_new_write(write, deaths)
        if moment == "after" or not is_new:
            await append(journal, *records)
        if is_new:
            with deaths.open("a") as file:
                file.write(f"{write}\n")
            os.kill(os.getpid(), signal.SIGKILL)

    Journal.append = append_or_die


if __name__ == "__main__":
    die_at_new_writes(sys.argv.pop(1), Path(sys.argv.pop(1)))
    main()
