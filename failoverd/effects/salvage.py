"""Copy the WAL that the standby to be promoted is missing from another node's disk.

This is called salvage. The WAL passes through this daemon, so database hosts need no keys for each
other and no listener. Each segment is verified and put in place before the next, so an interrupted
copy resumes where it stopped. The copy succeeds only once the standby's WAL has been read up to the
source's end.

A standby that has not reached the source's timeline first gets its history. A promotion would not
look for a new timeline, so that copy succeeds only once the standby has replayed past the fork.

If both hosts support it, the WAL is sent as one compressed stream. Otherwise it is sent
uncompressed, in chunks.
"""

import asyncio
import contextlib
import hashlib
import math
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from functools import partial

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import CommandRun, Evidence, WalEnd, WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import Salvage
from failoverd.core.state.results import NotConfigured, NotSalvaged, Salvaged
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.effects.keeper import KeeperReader
from failoverd.effects.received_wal import find_damage, replay_position, was_seen_replayed
from failoverd.effects.wal_on_disk import INLINE_BYTES, WalOnDisk, wal_on_disk
from failoverd.text import size, span
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.host_streams import BLOCK, read_stream, write_stream

CHUNK = 16 * 1024 * 1024
BUFFERED_BYTES = 4 * 1024 * 1024
"""The most WAL that the daemon buffers while the receiving standby is slower than the source."""

MIN_VERIFY_S = 10.0
"""The minimum timeout for verifying the WAL on the standby that will be promoted.

A quarter of the copy's remaining time is allowed instead if that is longer.
"""

LIMIT_MARGIN = 1.5
"""The safety margin in the value of `limits.salvage` that is suggested after a timeout.

The suggestion is the estimated duration of the WAL copy multiplied by this factor.
"""

STALLED_DISK_S = 1.5
"""How long a stalled primary's host may take to show that its WAL can still be read."""

SLOWEST_READ_BYTES_S = 8 << 20
"""The rate by which that time grows if the standby is known to lack WAL."""

FORK_POLL_S = 0.1
FORK_STALL_S = 10.0
"""How long a standby's replay may stand still before the fork. It is woken at every poll."""

PROGRESS_EVERY_S = 1.0
MAX_LOGGED_CALLS = 12
"""How many host calls of one WAL copy are logged. After that, only failed calls are logged."""


def nothing_missing(effect: Salvage) -> Salvaged | None:
    """Return a successful result if the chosen standby has all of the old primary's WAL.

    Return None if WAL is missing, or if the end of the old primary's WAL is not known.
    """
    end = effect.known_end
    if end is None or effect.position is None or effect.position < end.end:
        return None
    summary = _has_all_wal_text(effect, end)
    return Salvaged(_no_loss(summary), Evidence(summary), end)


def immediate_result(effect: Salvage, context: EffectContext) -> Salvaged | None:
    """Return the result of a WAL copy at once if there is nothing to copy or verify, else None."""
    is_replayed = effect.position and was_seen_replayed(context, effect.candidate, effect.position)
    return nothing_missing(effect) if is_replayed else None


def _has_all_wal_text(effect: Salvage, end: WalEnd) -> str:
    return f"{effect.candidate} has all of {effect.source}'s WAL (up to {end.end})"


def _no_loss(summary: str) -> WalLoss:
    return WalLoss(0, True, f"no data is lost: {summary}")


async def salvage(
    effect: Salvage, context: EffectContext
) -> Salvaged | NotSalvaged | NotConfigured:
    """Copy to the chosen standby all the WAL that it lacks, from another node's disk.

    If that fails, the result says how much WAL is missing, as far as that is known. Safe to repeat.
    """
    no_source = NotConfigured(Evidence(f"No WAL is copied to {effect.candidate}"))
    if effect.position is None:
        return no_source
    began = context.monotonic()
    candidate = Attempt(context, effect.candidate, "", effect.epoch)
    limit_s = max(MIN_VERIFY_S, context.limits.salvage_s / 4)
    ancestors = (timeline for timeline, end in effect.history if effect.position <= end)
    own_timeline = next(ancestors, effect.timeline)
    if damaged_at := await find_damage(candidate, effect.position, own_timeline, limit_s):
        why = (
            f"{effect.candidate} has received WAL up to {effect.position}, but it is damaged at"
            f" {damaged_at}. Check the disk of {effect.candidate}"
        )
        return NotSalvaged(candidate.evidence(why), damaged_at=damaged_at)
    if effect.source is None:
        return no_source
    kind = _KeeperCopy if effect.source == KEEPER else _WalCopy
    copy = kind(effect, candidate.at(effect.source), effect.position, began)
    result = nothing_missing(effect) or await copy.run()
    received = effect.received
    if not isinstance(result, Salvaged) or result.end is None or received is None:
        return result
    # The source's last record may be incomplete. That is no reason to prefer it to the candidate.
    source = candidate.at(effect.source)
    if result.end.end >= received or await find_damage(source, received, effect.timeline, limit_s):
        return result
    return replace(result, end=replace(result.end, end=received))


class _CopyFailed(Exception):  # noqa: N818  # named after the outcome
    """Raised to abort copying WAL to a standby. The message gives the reason."""

    def __init__(self, why: str, *, may_retry: bool = False) -> None:
        super().__init__(why)
        self.may_retry = may_retry


class _WalCopy:
    """The state of one attempt to copy missing WAL to the standby that will be promoted."""

    def __init__(self, effect: Salvage, source: Attempt, position: Lsn, began: float) -> None:
        self._effect = effect
        self._position = position
        self._context, self._runs = source.context, source.runs
        self._source, self._candidate = source, source.at(effect.candidate)
        self._began = self._reported_at = began
        self._from = self._at = self._stop = 0
        """WAL byte offsets: where the copy starts, how far it has got, and where it ends."""
        self._candidate_wal: WalOnDisk | None = None
        """Where the receiving standby's WAL ends, if its host reported that after the copy."""

    async def run(self) -> Salvaged | NotSalvaged:
        end = None
        try:
            source = await self._read_source()
            self._context.wal[self._source.name], end = source, source.end
            if self._position < end.end:
                await self._give_history()
                await self._copy(source)
                await self._verify_copy(end)
                await self._await_fork(end)
        except _CopyFailed as failed:
            is_complete = end is not None and self._at >= self._stop
            if self._left_s <= 1 and not is_complete:
                return self._timed_out(end)
            message = f"{failed} ({self._copied_text()})" if self._copied_bytes else str(failed)
            return NotSalvaged(
                self._runs.evidence(message), end, end is not None and failed.may_retry
            )
        return self._success(end)

    async def _read_source(self) -> WalOnDisk:
        if cached := self._cached_source_wal():
            return cached
        if self._effect.may_hang:
            return await self._read_unless_hung()
        last_probe = self._context.view.report(self._source.name).host.look
        if last_probe.outcome is Outcome.TIMED_OUT and self._effect.known_end is None:
            # A hung host must not hold up the failover for the whole time limit of the copy.
            answer, facts = await self._source.status()
            if facts is None:
                raise _CopyFailed(f"{self._source.name}'s WAL was not read: {failure_text(answer)}")
        return await self._read(self._source, self._position, self._left_s)

    async def _read_unless_hung(self) -> WalOnDisk:
        """Read the source's WAL once, without the extra time that a slow host otherwise gets."""
        name, written = self._source.name, self._context.memory.primary_lsn or self._position
        limit_s = STALLED_DISK_S + max(0, written - self._position) / SLOWEST_READ_BYTES_S
        limit_s = min(limit_s, self._left_s)
        try:
            async with asyncio.timeout(limit_s + self._context.distance_allowance_s(name)):
                return await self._read(self._source, self._position, limit_s)
        except TimeoutError:
            raise _CopyFailed(f"The WAL of {name} could not be read in time") from None
        except _CopyFailed as failed:
            raise _CopyFailed(str(failed)) from None

    async def _give_history(self) -> None:
        """Give the standby the history of the source's timeline if it needs that, and wake it."""
        effect = self._effect
        if not effect.history:
            return
        answer = await self._candidate.act_now(
            "timelines",
            self._context.limits.freeze_s,
            timeline=str(effect.timeline),
            history=" ".join(f"{timeline}:{end}" for timeline, end in effect.history),
        )
        if not answer.done:
            why = f"{effect.candidate} cannot follow timeline {effect.timeline}"
            raise _CopyFailed(f"{why}: {failure_text(answer)}", may_retry=True)

    async def _await_fork(self, end: WalEnd) -> None:
        """Wait until the standby replays the last timeline that the copied WAL reaches."""
        forks = [fork for _, fork in self._effect.history if self._position <= fork < end.end]
        replayed, moved_at = Lsn(0), self._context.monotonic()
        while forks and replayed <= forks[-1]:
            now = self._context.monotonic()
            if now - moved_at > FORK_STALL_S or (replayed.bytes and self._left_s <= 0):
                why = (
                    f"{self._candidate.name} has replayed the copied WAL only up to {replayed},"
                    f" and a promotion before {forks[-1]} would discard the rest"
                )
                raise _CopyFailed(why, may_retry=True)
            await self._give_history()
            await asyncio.sleep(FORK_POLL_S)
            if (position := await replay_position(self._candidate) or replayed) > replayed:
                replayed, moved_at = position, now

    def _timed_out(self, end: WalEnd | None) -> NotSalvaged:
        return NotSalvaged(self._runs.evidence(self._limit_text()), end, timed_out=True)

    async def _verify_copy(self, end: WalEnd) -> None:
        """Raise an error unless the receiving standby can read its WAL up to `end`."""
        candidate_wal = self._candidate_wal or await self._read_unreplayed(end)
        if candidate_wal.end.end < end.end:
            short = (
                f"{self._candidate.name}'s WAL ends at {candidate_wal.end.end}, not at {end.end},"
                " so the copy is incomplete"
            )
            raise _CopyFailed(short, may_retry=True)

    @property
    def _left_s(self) -> float:
        return self._context.limits.salvage_s - (self._context.monotonic() - self._began)

    @property
    def _copied_bytes(self) -> int:
        return self._at - self._from

    def _cached_source_wal(self) -> WalOnDisk | None:
        wal = self._context.wal.get(self._source.name)
        if wal is None or wal.epoch != self._effect.epoch:
            return None
        return wal if wal.end == self._effect.known_end else None

    async def _read_unreplayed(self, end: WalEnd) -> WalOnDisk:
        """Read the WAL that the standby to be promoted has not replayed yet.

        The last record is read even if it has been replayed. Older WAL may be gone, because the
        standby replays WAL as it is copied and removes replayed WAL at a restartpoint.
        """
        replayed = await replay_position(self._candidate) or Lsn(0)
        start = max(self._position, min(replayed, end.last_record))
        return await self._read(self._candidate, start, max(MIN_VERIFY_S, self._left_s / 4))

    async def _read(self, node: Attempt, start: Lsn, limit_s: float) -> WalOnDisk:
        answer = await node.ask(
            "wal_end",
            max(1.0, limit_s),
            start=str(start),
            timeline=str(self._effect.timeline),
            seconds=str(max(1, round(limit_s))),
        )
        wal = wal_on_disk(answer, self._effect.epoch)
        if wal is None:
            why = f"The WAL of {node.name} could not be read: {failure_text(answer)}"
            raise _CopyFailed(why, may_retry=True)
        return wal

    async def _copy(self, source: WalOnDisk) -> None:
        try:
            await self._copy_all(source)
        except _CopyFailed as failed:
            message = (
                f"{self._candidate.name} is missing WAL up to {source.end.end}, and copying it"
                f" failed: {failed}"
            )
            raise _CopyFailed(message, may_retry=True) from None

    async def _copy_all(self, source: WalOnDisk) -> None:
        self._from = self._at = source.page_of(self._position)
        self._stop = source.stop
        held = source.held(self._at)
        packer = "" if held is not None else await self._skip_received_wal(source)
        chunk = max(CHUNK, source.segment_bytes)
        while self._at < self._stop:
            if self._left_s <= 0:
                raise _CopyFailed(
                    f"the copy timed out after {span(self._context.limits.salvage_s)}"
                )
            at = self._at
            whole = held is not None or packer
            until = self._stop if whole else min(self._stop, (at // chunk + 1) * chunk)
            answer = await self._copy_part(until, held, packer)
            held = None
            if answer.done:
                self._advance(until)
            elif answer.exit_status == HostExit.NO_SEGMENT and at % source.segment_bytes:
                self._from = self._at = at // source.segment_bytes * source.segment_bytes
            elif packer and self._at == at and answer.outcome is Outcome.OK:
                packer = ""  # compression may be what is failing, on either host
            else:
                raise _CopyFailed(failure_text(answer))

    async def _skip_received_wal(self, source: WalOnDisk) -> str:
        """Skip what an earlier attempt has copied, and return a packer that both hosts have."""
        is_large = self._stop - self._at > INLINE_BYTES
        candidate_wal = await self._read_candidate(source.end) if is_large else None
        return "" if candidate_wal is None else self._continue_after(candidate_wal, source)

    def _continue_after(self, candidate_wal: WalOnDisk, source: WalOnDisk) -> str:
        self._from = self._at = max(self._at, source.page_of(candidate_wal.end.end))
        return next((name for name in source.packers if name in candidate_wal.packers), "")

    async def _read_candidate(self, end: WalEnd) -> WalOnDisk | None:
        """Ask the chosen standby where its WAL ends, trying twice.

        Without that position, all the WAL would be copied from the start, uncompressed.
        """
        for _ in range(2):
            with contextlib.suppress(_CopyFailed):
                return await self._read_unreplayed(end)
        return None

    def _advance(self, at: int) -> None:
        """Record the position that the WAL copy has reached, and report progress when due."""
        self._at = at
        now = self._context.monotonic()
        if now - self._reported_at >= PROGRESS_EVERY_S:
            self._reported_at = now
            self._context.progress(self._copied_bytes, self._stop - self._from)

    def _on_line(self, line: str) -> None:
        """Update the WAL copy's progress from a line of output of the receiving host."""
        name, _, value = line.partition("=")
        if name == "received":
            with contextlib.suppress(ValueError):
                self._advance(Lsn.parse(value).bytes)

    async def _copy_part(self, until: int, held: bytes | None, packer: str) -> HostAnswer:
        """Copy the WAL up to the byte offset `until`, and return the receiving host's reply."""
        begin = self._at
        part = {
            "start": str(Lsn(begin)),
            "count": str(until - begin),
            "timeline": str(self._effect.timeline),
        }
        if held is not None:
            answer = await self._receive(
                {**part, "until": str(Lsn(until)), "seconds": "1"}, _inline_blocks(held)
            )
            self._candidate_wal = wal_on_disk(answer, self._effect.epoch)
            return answer
        if packer:
            part["packer"] = packer
        return await self._transfer(part, begin, until)

    async def _transfer(self, part: Mapping[str, str], begin: int, _until: int) -> HostAnswer:
        packer = part.get("packer")
        blocks: asyncio.Queue[bytes] = asyncio.Queue(maxsize=BUFFERED_BYTES // BLOCK)
        sending = asyncio.create_task(self._send(part, blocks))
        try:
            answer = await self._receive(part, paced(self._relay(blocks, sending), self._context))
            failed = not answer.done and sending.done() and not sending.result().done
            if failed and (not packer or self._at > begin):
                # Report the source's error. The candidate only saw that too little data arrived.
                raise _CopyFailed(f"{self._source.name}: {failure_text(sending.result())}")
            return answer
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)

    async def _send(self, part: Mapping[str, str], blocks: asyncio.Queue[bytes]) -> HostAnswer:
        """Stream WAL from the source into `blocks`, waiting whenever the queue is full."""
        exchange = partial(read_stream, take=blocks.put)
        answer = await self._source.call("wal_send", part, max(1.0, self._left_s), exchange)
        await blocks.put(b"")
        self._log_call(answer)
        return answer

    async def _relay(
        self, blocks: asyncio.Queue[bytes], sending: asyncio.Task[HostAnswer]
    ) -> AsyncIterator[bytes]:
        """Yield the source's blocks of WAL, and then any checksum that it reported."""
        while block := await blocks.get():
            yield block
        answer = await sending
        if answer.done:
            yield answer.field("sha256").encode()

    async def _receive(self, part: Mapping[str, str], blocks: AsyncIterator[bytes]) -> HostAnswer:
        clock = self._context.clock_of(self._candidate.name)
        if clock is None:
            answer, clock = await self._candidate.status()
            if clock is None:
                return answer
        arguments = {**self._candidate.of_an_act(clock), **part}
        exchange = partial(write_stream, blocks=blocks, hear=self._on_line)
        limit_s = max(1.0, self._left_s)
        answer = await self._candidate.call("wal_receive", arguments, limit_s, exchange)
        self._log_call(answer)
        return answer

    def _log_call(self, answer: HostAnswer) -> None:
        if len(self._runs.done) < MAX_LOGGED_CALLS or not answer.done:
            self._runs.add(answer)

    def _copied_text(self) -> str:
        seconds = self._context.monotonic() - self._began
        copied = size(self._copied_bytes)
        return f"{copied} of WAL were copied from {self._source.name} in {span(seconds)}"

    def _limit_text(self) -> str:
        """Describe how far the copy got within `limits.salvage`, and how to let it finish."""
        limits, source, candidate = self._context.limits, self._source.name, self._candidate.name
        reached = f"Copying the missing WAL reached its time limit of {span(limits.salvage_s)}"
        throttled = (
            " or raise the rate limit failover.salvage_rate" if limits.salvage_bytes_s else ""
        )
        copied, total = self._copied_bytes, self._stop - self._from
        if not copied:
            missing = f"{size(total)} of WAL" if total else "WAL"
            return (
                f"{reached} before any of the {missing} on {source} had reached {candidate}. To"
                f" give it more time, raise limits.salvage{throttled}, and reload the configuration"
            )
        needed_s = limits.salvage_s * total / copied
        return (
            f"{reached} after copying {size(copied)} of {size(total)} from {source}. {candidate}"
            f" keeps that WAL, up to {Lsn(self._at)}, and the other {size(total - copied)} would"
            f" take about {span(needed_s - limits.salvage_s)} more. To let such a copy finish, set"
            f" limits.salvage to {math.ceil(needed_s * LIMIT_MARGIN)}s{throttled}, then: failoverd"
            " reload"
        )

    def _success(self, end: WalEnd) -> Salvaged:
        summary = _has_all_wal_text(self._effect, end)
        sentence = f"{summary}: {self._copied_text()}" if self._copied_bytes else summary
        if self._copied_bytes:
            seconds = self._context.monotonic() - self._began
            self._runs.done.append(CommandRun(self._candidate.name, "salvage", sentence, seconds))
        return Salvaged(_no_loss(summary), self._runs.evidence(sentence), end, self._copied_bytes)


class _KeeperCopy(_WalCopy):
    """A copy from the keeper's directory on this host.

    Unlike the old primary, the keeper may have less WAL than the standby's disk, whatever position
    the standby reported. Its last page would then overwrite commits, so that disk is always read.
    """

    async def _read_source(self) -> WalOnDisk:
        keeper, end = self._context.keeper, self._effect.known_end
        assert end is not None
        try:
            self._reader = await KeeperReader.open(
                None if keeper is None else keeper.directory, end
            )
        except OSError as error:
            raise _CopyFailed(f"The keeper's WAL could not be read: {error}") from None
        return self._reader.wal_on_disk(self._effect.epoch)

    async def _skip_received_wal(self, source: WalOnDisk) -> str:
        candidate_wal = await self._read_unreplayed(source.end)
        packer = self._continue_after(candidate_wal, source)
        if candidate_wal.end.end >= source.end.end:
            self._from, self._at, self._candidate_wal = self._stop, self._stop, candidate_wal
        return packer

    async def _transfer(self, part: Mapping[str, str], begin: int, until: int) -> HostAnswer:
        errors: list[OSError] = []

        async def blocks() -> AsyncIterator[bytes]:
            try:
                async for block in self._reader.blocks(begin, until, part.get("packer", "")):
                    yield block
            except OSError as error:
                errors.append(error)

        answer = await self._receive(part, paced(blocks(), self._context))
        # An error before the first segment may be the compressor's, so the caller tries without it.
        if errors and ("packer" not in part or self._at > begin):
            raise _CopyFailed(f"the keeper's WAL could not be read: {errors[0]}")
        return answer

    def _timed_out(self, end: WalEnd | None) -> NotSalvaged:
        if not self._copied_bytes:
            return super()._timed_out(end)
        evidence = self._runs.evidence(f"{self._copied_text()}, and the copy continues")
        return NotSalvaged(evidence, end, may_retry=True, timed_out=True)


async def _inline_blocks(held: bytes) -> AsyncIterator[bytes]:
    """Yield the WAL that the old primary's host sent when it was fenced, then its checksum."""
    for at in range(0, len(held), BLOCK):
        yield held[at : at + BLOCK]
    yield hashlib.sha256(held).hexdigest().encode()


async def paced(blocks: AsyncIterator[bytes], context: EffectContext) -> AsyncIterator[bytes]:
    """Yield the blocks within the rate limit, and stop if this daemon loses the leadership."""
    began, passed = context.monotonic(), 0
    rate = context.limits.salvage_bytes_s
    async for block in blocks:
        if not context.may_act():
            return
        yield block
        passed += len(block)
        if rate:
            ahead_s = passed / rate - (context.monotonic() - began)
            await asyncio.sleep(max(0.0, ahead_s))
