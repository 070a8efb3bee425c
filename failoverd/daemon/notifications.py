"""Notifies webhooks and commands about failovers, and about problems that block a failover.

A notification is a JSON document, signed if the webhook has a secret. It stays on disk until it is
delivered, so a restart loses none. Each receiver has its own queue and task, so an unresponsive
receiver does not delay the others.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import functools
import hashlib
import hmac
import json
import logging
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp

from failoverd import clock
from failoverd.config.certificates import verifying_context
from failoverd.config.files import SecretMissing, reveal
from failoverd.config.models import Notify, Webhook
from failoverd.core.facts.cluster import Epoch, WallTime
from failoverd.core.facts.keeper_text import SET_ASIDE_FIX, keeper_state_text, set_aside_text
from failoverd.core.facts.unreplicated_text import qualified
from failoverd.core.policy import Policy
from failoverd.core.readiness.end_to_end import HANDOVER_ANSWERS
from failoverd.core.reconcile.rebuilds import finds_new_damage
from failoverd.core.reporting.advice import advice_to_unblock
from failoverd.core.reporting.bypassed_commits import stated_loss
from failoverd.core.reporting.journal_entry import JournalEntry, integrity_text
from failoverd.core.reporting.synchronous import keeper_fix
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Confirming, name_of
from failoverd.durable_file import write_file
from failoverd.observability import log
from failoverd.observability.metrics import Metrics
from failoverd.observability.ongoing_problems import KeeperWatch
from failoverd.text import as_sentence, capital, on_one_line, size, visible
from failoverd.transport.local import run_program

LONGEST = 1000
"""Maximum queued notifications per receiver. Beyond that, the oldest is dropped."""


@dataclass(frozen=True, slots=True)
class QueuedNotice:
    """One queued notification for one receiver."""

    file: Path
    document: dict[str, Any]
    noted_at: float
    """When it was queued, in Unix time."""


class Spool:
    """Stores undelivered notifications in one directory per receiver. Its methods do disk I/O."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, target: str, number: int, noted_at: float, document: dict[str, Any]) -> int:
        """Write a notification to the queue, and return how many old ones were dropped for room."""
        directory = self._directory / target
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        text = json.dumps({"noted_at": noted_at, "document": document})
        write_file(directory / f"{number:020d}.json", text)
        waiting = self._files(target)
        for old in waiting[:-LONGEST]:
            old.unlink(missing_ok=True)
        return max(0, len(waiting) - LONGEST)

    def first(self, target: str, but: Collection[Path] = ()) -> QueuedNotice | None:
        """Return the receiver's oldest queued notification, or None if there is none.

        The parameter `but` lists files to skip. Invalid files are deleted.
        """
        for file in self._files(target):
            if file in but:
                continue
            try:
                stored = json.loads(file.read_text())
                return QueuedNotice(file, dict(stored["document"]), float(stored["noted_at"]))
            except (ValueError, KeyError, TypeError):
                file.unlink(missing_ok=True)
        return None

    def waiting(self, target: str) -> int:
        return len(self._files(target))

    def _files(self, target: str) -> list[Path]:
        return sorted((self._directory / target).glob("*.json"))


class NoticeKind(enum.StrEnum):
    BEGUN = "begun"
    """A failover or switchover has begun."""
    SUCCEEDED = "succeeded"
    CANCELLED = "cancelled"
    REVERTED = "reverted"
    REFUSED = "refused"
    OBSERVED = "observed"
    BLOCKED = "blocked"
    """The failover has stopped and is waiting for proof of fencing or for an operator."""
    SPLIT_BRAIN = "split_brain"
    RESTARTED = "restarted"
    """The primary was restarted on the same node and accepts writes again."""
    RESTART_FAILED = "restart_failed"
    """A server does not start, and failoverd has stopped trying."""
    COMMITS_AT_RISK = "commits_at_risk"
    """Acknowledged commits could be lost.

    Either the primary was restored to an earlier state, or an unknown replication client uses the
    application_name of a synchronous standby, or the keeper has WAL that the primary lacks.
    """
    KEEPER_STOPPED = "keeper_stopped"
    KEEPER_RESUMED = "keeper_resumed"
    RELAXED = "relaxed"
    """An operator has allowed asynchronous commits despite `synchronous: strict`."""
    RELAXATION_ENDED = "relaxation_ended"
    DAMAGED_PAGE = "damaged_page"
    """Copying a data directory failed because a page on the source has a wrong checksum."""
    END_TO_END_FAILED = "end_to_end_failed"
    """A connection through a redirect target, or the application's login or query, fails."""
    HANDOVER_FAILED = "handover_failed"
    """A new primary does not archive WAL, or lacks the old primary's data or slots."""


def notice(
    cluster: str,
    before: Machine,
    after: Machine,
    entry: JournalEntry,
    incident: Epoch | None,
    at: WallTime,
    policy: Policy,
) -> dict[str, Any] | None:
    """Return the JSON notification for a step of the state machine, or None if it needs none.

    The document is self-contained: the receiver does not need to query the daemon.
    """
    kind = _kind(before, after, entry)
    if kind is None:
        return None
    # Prefer the data loss in the journal entry, which the incident report also shows. If it has
    # none, use the loss that was calculated at the promotion.
    loss = "" if entry.loss is None else entry.loss.sentence
    if not loss and isinstance(before.state, Confirming):
        loss = qualified(stated_loss(before, before.state.loss).sentence, before.left_behind)
    sentence = f"{entry.sentence} {as_sentence(capital(loss))}"
    advice = advice_to_unblock(after, policy)
    return _message(kind, sentence, advice) | _context(cluster, after, entry, incident, at)


def with_keeper_wal(notice: dict[str, Any], salvaged_bytes: int) -> dict[str, Any]:
    """Add to a failover's notification how much WAL the keeper supplied, if any."""
    sentence = f"{notice['sentence']} The keeper supplied {size(salvaged_bytes)} of WAL."
    return notice | {"sentence": sentence} if salvaged_bytes else notice


def restart_notices(
    cluster: str, after: Machine, entry: JournalEntry, incident: Epoch | None, at: WallTime
) -> Iterator[dict[str, Any]]:
    """Yield notifications about failoverd's attempts to restart servers.

    There is one if a server was restarted as the primary, and one if failoverd gave up on
    restarting a server.
    """
    for result in entry.restarts:
        if result.gave_up or result.as_primary:
            kind = NoticeKind.RESTART_FAILED if result.gave_up else NoticeKind.RESTARTED
            advice = "fix the cause, then: failoverd ack" if result.gave_up else ""
            context = _context(cluster, after, entry, incident, at)
            yield _message(kind, result.sentence, advice) | context


def relaxation_notices(
    cluster: str, before: Machine, after: Machine, entry: JournalEntry, at: WallTime
) -> Iterator[dict[str, Any]]:
    """Yield a notification if a period of `failoverd relax` has begun or ended."""
    if (before.relaxed is None) != (after.relaxed is None):
        kind = NoticeKind.RELAXATION_ENDED if after.relaxed is None else NoticeKind.RELAXED
        advice = "" if after.relaxed is None else f"failoverd relax --cancel --cluster {cluster}"
        yield _message(kind, entry.sentence, advice) | _context(cluster, after, entry, None, at)


def keeper_notices(
    cluster: str, machine: Machine, watch: KeeperWatch, at: WallTime, policy: Policy
) -> Iterator[dict[str, Any]]:
    """Yield notifications about the keeper's latest report, which has no journal entry."""
    report, news = machine.keeper_seen, list[tuple[NoticeKind, str, str]]()
    if report is not None and watch.has_changed and watch.is_stopped:
        fix = keeper_fix(machine, policy)
        sentence = f"{keeper_state_text(report)}, so it acknowledges no commits"
        news.append((NoticeKind.KEEPER_STOPPED, sentence, fix))
    elif watch.has_changed:
        news.append((NoticeKind.KEEPER_RESUMED, "the keeper is streaming again", ""))
    if watch.newly_set_aside:
        sentence = set_aside_text(watch.newly_set_aside)
        news.append((NoticeKind.COMMITS_AT_RISK, sentence, SET_ASIDE_FIX))
    for kind, sentence, advice in news:
        message = _message(kind, as_sentence(capital(sentence)), advice)
        yield message | _context(cluster, machine, None, None, at)


def log_keeper_notice(notice: dict[str, Any]) -> None:
    levels = {NoticeKind.KEEPER_RESUMED: logging.INFO, NoticeKind.COMMITS_AT_RISK: logging.ERROR}
    to_do = f" To do: {notice['advice']}" if notice["advice"] else ""
    level = levels.get(notice["kind"], logging.WARNING)
    log.logger().log(level, notice["sentence"] + to_do, cluster=notice["cluster"], kind="keeper")


def end_to_end_notice(
    cluster: str, machine: Machine, entry: JournalEntry, incident: Epoch | None
) -> dict[str, Any]:
    """Return the notification that applications do not reach the primary, or cannot use it."""
    kind, advice = NoticeKind.END_TO_END_FAILED, f"failoverd check --cluster {cluster}"
    if entry.answer in HANDOVER_ANSWERS.values():
        kind, advice = (
            NoticeKind.HANDOVER_FAILED,
            f"failoverd report {incident} --cluster {cluster}",
        )
    message = _message(kind, entry.sentence, advice)
    return message | _context(cluster, machine, entry, incident, clock.wall())


def _message(kind: NoticeKind, sentence: str, advice: str) -> dict[str, Any]:
    return {"kind": str(kind), "sentence": on_one_line(sentence), "advice": advice or None}


def _context(
    cluster: str, after: Machine, entry: JournalEntry | None, incident: Epoch | None, at: WallTime
) -> dict[str, Any]:
    return {
        "cluster": cluster,
        "at": clock.iso_time(at),
        "state": str(name_of(after.state)),
        "diagnosis": (after.diagnosis if entry is None else entry.diagnosis) or None,
        "trigger": str(Trigger.AUTOMATIC if entry is None else entry.trigger),
        "primary": after.memory.primary,
        "incident": incident,
        "report": None if incident is None else f"failoverd report {incident} --cluster {cluster}",
    }


def _kind(before: Machine, after: Machine, entry: JournalEntry) -> NoticeKind | None:
    if after.split_brain > before.split_brain:
        return NoticeKind.SPLIT_BRAIN
    if entry.outcome is not None:
        return NoticeKind(entry.outcome)
    if log.becomes_blocked(before, after):
        return NoticeKind.BLOCKED
    if integrity_text(before, after):
        return NoticeKind.COMMITS_AT_RISK
    if finds_new_damage(before, after):
        return NoticeKind.DAMAGED_PAGE
    begun = before.incident is None and after.incident is not None
    return NoticeKind.BEGUN if begun and not isinstance(after.state, Blocked) else None


OK = range(200, 300)


def signature(body: bytes, secret: str) -> str:
    """Return the body's signature for the `X-Failoverd-Signature` header."""
    return "sha256=" + hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()


class NotTold(Exception):  # noqa: N818  # The name states what happened.
    """A delivery attempt failed. `reached` is True if the receiver answered and rejected it."""

    def __init__(self, why: str, *, reached: bool = False) -> None:
        super().__init__(why)
        self.reached = reached


async def post_webhook(webhook: Webhook, body: bytes) -> None:
    """Post the body to a webhook, using the proxies set in the environment.

    Raises NotTold. Its message never contains the URL, which may be a secret.
    """
    headers = {"Content-Type": "application/json", "User-Agent": "failoverd"}
    try:
        url = reveal(webhook.url_secret) if webhook.url_secret is not None else webhook.url or ""
        if webhook.secret is not None:
            headers["X-Failoverd-Signature"] = signature(body, reveal(webhook.secret))
        async with (
            asyncio.timeout(webhook.timeout),
            aiohttp.ClientSession(headers=headers, trust_env=True) as session,
        ):
            over_tls = url.lower().startswith("https:")
            # Build a context each time: the system's CAs can change, and aiohttp's own has none.
            tls = await asyncio.to_thread(verifying_context, None) if over_tls else True
            response = await session.post(url, data=body, ssl=tls, allow_redirects=False)
    except SecretMissing as error:
        raise NotTold(str(error)) from None
    except TimeoutError:
        raise NotTold(f"no answer in {webhook.timeout:g} s") from None
    except (aiohttp.InvalidURL, UnicodeError):  # UnicodeError means an invalid host name.
        raise NotTold("the URL is invalid") from None
    except Exception as error:  # noqa: BLE001 - a failed delivery must never stop monitoring
        reason = getattr(error, "strerror", None) or type(error).__name__
        raise NotTold(f"the webhook cannot be reached: {reason}") from None
    if response.status not in OK:
        raise NotTold(f"it returned HTTP {response.status}", reached=True)


FIRST_AGAIN_S, LONGEST_AGAIN_S = 1.0, 300.0
GIVEN_UP_AFTER_S = 24 * 3600.0
MAX_OUTPUT_CHARS = 200


class Notifications:
    """Queues and delivers notifications for all receivers."""

    def __init__(self, receivers: Sequence[Notify], directory: Path, metrics: Metrics) -> None:
        self._receivers = {receiver.called: receiver for receiver in receivers}
        self._spool = Spool(directory / "notifications")
        self._metrics = metrics
        self._new = {name: asyncio.Event() for name in self._receivers}
        self._number = int(clock.wall() * 1e6)
        self._thread = ThreadPoolExecutor(1, "notify")
        for name in self._receivers:
            metrics.notifying(name)

    def note(self, notice: dict[str, Any]) -> None:
        """Queue a notification without blocking. A thread writes it to disk for delivery."""
        loop = asyncio.get_running_loop()
        for name in self._receivers:
            self._number += 1
            written = loop.run_in_executor(
                self._thread, self._spool.add, name, self._number, clock.wall(),
                {"id": self._number, **notice},
            )  # fmt: skip
            written.add_done_callback(functools.partial(self._on_queued, name))

    def _on_queued(self, name: str, done: asyncio.Future[int]) -> None:
        if done.cancelled():
            return
        error = done.exception()
        if error is not None:
            log.logger().error(f"could not queue a notification for {name}: {error}")
            return
        self._metrics.notifications.labels(name, "dropped").inc(done.result())
        self._new[name].set()

    async def run(self) -> None:
        """Deliver notifications until cancelled."""
        async with asyncio.TaskGroup() as group:
            for name, receiver in self._receivers.items():
                group.create_task(self._deliver(name, receiver))

    def close(self) -> None:
        """Wait until all queued notifications are on disk for the next start."""
        self._thread.shutdown()

    async def _deliver(self, name: str, receiver: Notify) -> None:
        """Deliver one receiver's notifications in order, until cancelled.

        If the receiver keeps rejecting one, later notifications are sent ahead of it.
        """
        refused: dict[Path, _Refusals] = {}
        retry_s = FIRST_AGAIN_S
        while True:
            try:
                done = await self._deliver_next(
                    name, receiver, refused, first_try=retry_s == FIRST_AGAIN_S
                )
            except Exception as error:  # noqa: BLE001 - a delivery must never stop monitoring
                log.logger().error(f"cannot deliver notifications to {name}: {error}")
                done = False
            if done:
                if retry_s != FIRST_AGAIN_S:
                    log.logger().info(f"notifications to {name} have resumed")
                retry_s = FIRST_AGAIN_S
                continue
            await asyncio.sleep(retry_s)
            retry_s = min(retry_s * 2, LONGEST_AGAIN_S)

    async def _deliver_next(
        self, name: str, receiver: Notify, refused: dict[Path, _Refusals], *, first_try: bool
    ) -> bool:
        """Wait for a notification and try to deliver it.

        Return False if the attempt failed and the caller should wait before the next one.
        """
        self._new[name].clear()
        now = clock.monotonic()
        postponed = {
            file: refusal.again_at for file, refusal in refused.items() if refusal.again_at > now
        }
        waiting = await asyncio.to_thread(self._spool.first, name, postponed.keys())
        count = await asyncio.to_thread(self._spool.waiting, name)
        self._metrics.notices_queued.labels(name).set(count)
        if waiting is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(postponed.values()) - now if postponed else None):
                    await self._new[name].wait()
            return True
        outcome = "told"
        try:
            await _send(receiver, waiting.document)
        except NotTold as failed:
            if clock.wall() - waiting.noted_at < GIVEN_UP_AFTER_S:
                self._metrics.notifications.labels(name, "failed").inc()
                if first_try and waiting.file not in refused:
                    log.logger().warning(f"could not notify {name}, will retry: {failed}")
                refusals = refused.setdefault(waiting.file, _Refusals()) if failed.reached else None
                return refusals is not None and refusals.count_one_more()
            log.logger().error(f"dropped a notification for {name} after 24 hours: {failed}")
            outcome = "given_up"
        self._metrics.notifications.labels(name, outcome).inc()
        await asyncio.to_thread(waiting.file.unlink, missing_ok=True)
        refused.pop(waiting.file, None)
        return True


REJECTIONS_BEFORE_SKIPPING = 3
"""How often a receiver may reject a notification before later ones are sent ahead of it."""


@dataclass(slots=True)
class _Refusals:
    """How often a reachable receiver has rejected one notification, and when to retry."""

    count: int = 0
    again_at: float = 0.0

    def count_one_more(self) -> bool:
        """Count one more rejection of this notification.

        Return True once it has been rejected so often that newer notifications may be sent ahead of
        it.
        """
        self.count += 1
        if self.count < REJECTIONS_BEFORE_SKIPPING:
            return False
        wait_s = min(FIRST_AGAIN_S * 2**self.count, LONGEST_AGAIN_S)
        self.again_at = clock.monotonic() + wait_s
        return True


async def _send(receiver: Notify, document: dict[str, object]) -> None:
    """Make one delivery attempt. Raises NotTold."""
    if receiver.webhook is not None:
        # Chat services display the `text` field and reject a message without it.
        text = f"{document.get('cluster', 'failoverd')}: {document.get('sentence', '')}"
        await post_webhook(receiver.webhook, json.dumps({"text": text, **document}).encode())
        return
    command = receiver.command
    assert command is not None
    variables = {
        f"FAILOVERD_{key.upper()}": visible(str(document.get(key) or ""))
        for key in ("kind", "cluster", "sentence", "incident")
    }
    body = json.dumps(document).encode()
    done = await run_program(
        command.argv, timeout_s=command.timeout, stdin=body, environment=variables
    )
    if done.exit_status != 0:
        reason = f"it {done.ending}: {on_one_line(done.output)[:MAX_OUTPUT_CHARS]}"
        raise NotTold(reason, reached=done.exit_status is not None)
