"""Exchange messages with the primary's watcher over SQL (host_program/watcher/watcher_session.sh).

Each side writes to the application_name of its own session, and reads that of the other.
"""

from failoverd.core.facts.values import Epoch
from failoverd.core.facts.watcher_report import READ_WATCHER, WatcherReport, parse_report
from failoverd.transport.postgres import SqlSession

SET_NAME = "select set_config('application_name', $1, false)"


async def read_watcher(session: SqlSession, timeout_s: float) -> tuple[bool, WatcherReport | None]:
    """Return whether the server answered, and the watcher's report if it has a session there."""
    answer = await session.again(READ_WATCHER, timeout_s=timeout_s)
    return answer.ok, parse_report(answer.row.get("name") or "", answer.row.get("age"))


async def renew(
    session: SqlSession,
    epoch: Epoch,
    report: WatcherReport,
    timeout_s: float,
    grant_s: float | None = None,
) -> bool:
    """Renew the lease as of the report's time, and return whether the server answered."""
    stamp = f"{epoch:d} {report.uptime_cs:d}"
    name = (
        f"failoverd_renews_for {stamp} {grant_s * 100:.0f}"
        if grant_s
        else f"failoverd_renews {stamp}"
    )
    return (await session.run(f"set application_name = '{name}'", timeout_s=timeout_s)).ok


async def request_release(
    session: SqlSession, epoch: Epoch, report: WatcherReport, timeout_s: float
) -> None:
    """Ask the watcher to release the reported lease. The session must stay open until it has."""
    await session.row(SET_NAME, f"failoverd_releases {epoch} {report.name}", timeout_s=timeout_s)
