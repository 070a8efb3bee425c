"""Switches to a replaced replication password once the primary accepts it.

The daemon does not log in as that role, but hands its password to the watcher, the keeper and the
standbys. Given a password that the role does not have yet, they would all be locked out. The hosts
therefore try it first, also after a reboot has erased which password was in use.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace

from failoverd import clock
from failoverd.config.accepted_secrets import ACCEPTED
from failoverd.config.files import SecretMissing
from failoverd.config.policy import password
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.readiness.rehearsal_results import LoginOutcome
from failoverd.daemon.poll_schedule import sleep_until_beat
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import Node
from failoverd.effects.logins import LOGINS_S, login_arguments, login_trials, role_logins
from failoverd.effects.primary_record import login_stamp

READ_EVERY_S = 10.0
TRY_EVERY_S = 2.0
"""How often the earlier password is tried during a rotation. Its refusal ends the rotation."""


class ReplicationPassword:
    """Keeps one cluster's entry in the accepted secrets up to date."""

    def __init__(self, watched: WatchedCluster, on_change: Callable[[], None]) -> None:
        self._watched, self._on_change = watched, on_change
        self._turn = asyncio.Lock()
        self._stamp, self._stamp_due_at = "", 0.0
        self._verified: str | None = None  # ACCEPTED remembers nothing in a shared directory.
        self.is_refused = False
        """Whether the primary has refused every password that the daemon knows."""

    def stamp(self) -> str:
        """Return the stamp of the replication login, whose password file may have been replaced."""
        if clock.monotonic() >= self._stamp_due_at:
            self._stamp = login_stamp(self._watched.nodes) or self._stamp
            self._stamp_due_at = clock.monotonic() + READ_EVERY_S
        return self._stamp

    def expire_stamp(self) -> None:
        """Make the next `stamp` read the login again."""
        self._stamp_due_at = 0.0

    async def run(self) -> None:
        """Follow the password's file until the task is cancelled."""
        while True:
            is_settled = await self.update() or self.is_refused
            await sleep_until_beat(READ_EVERY_S if is_settled else TRY_EVERY_S)

    async def update(self) -> bool:
        """Switch to the file's password if it works. Return False if it is still to be tried."""
        async with self._turn:
            node = next(iter(self._watched.nodes.values()))
            login, configured = node.replication_login, None
            with contextlib.suppress(SecretMissing):
                configured = node.replication and password(node.replication)
            if not (login and configured):
                self.is_refused = False
                return True
            if (ACCEPTED.get(login) or self._verified) == configured:
                self.is_refused = False
                ACCEPTED.note_accepted(login, configured)  # This repeats a write that has failed.
                return True
            if not await self._should_switch(login, configured):
                return False
            self._verified, self.is_refused = configured, False
            ACCEPTED.note_accepted(login, configured)
            self.expire_stamp()  # A new stamp gives the watcher the new password.
            self._on_change()
            return True

    async def _should_switch(self, login: str, configured: str) -> bool:
        for secret in ACCEPTED.candidates(login, configured):
            outcome = await self._try_on_primary(secret)
            if outcome is LoginOutcome.OK:
                self.is_refused = False
                return secret == configured
            if outcome is not LoginOutcome.REFUSED:
                return outcome is LoginOutcome.NO_RULE  # No host will ever be able to tell.
            ACCEPTED.note_refused(login, secret)
        # Any failed login counts as refused, although the cause may be on the hosts' side.
        keeper = self._watched.machine.keeper_seen
        self.is_refused = keeper is None or keeper.state is not KeeperState.STREAMING
        return False

    async def _try_on_primary(self, secret: str) -> LoginOutcome | None:
        """Return OK if any host logs in, or else what those that could try have found."""
        machine, nodes = self._watched.machine, self._watched.nodes
        primary = machine.memory.primary
        if primary is None or primary not in nodes:
            return None
        if machine.in_procedure or not machine.primary_report.writable:
            return None
        outcomes = set()
        for name in sorted(nodes, key=lambda name: name == primary):
            if machine.view.report(name).host.look.ok:
                outcome = await _try_login(nodes[name], nodes[primary], secret)
                if outcome is LoginOutcome.OK:
                    return outcome
                outcomes.add(outcome)
        if LoginOutcome.REFUSED in outcomes:
            return LoginOutcome.REFUSED
        return LoginOutcome.NO_RULE if outcomes == {LoginOutcome.NO_RULE} else None


async def _try_login(client: Node, server: Node, secret: str) -> LoginOutcome | None:
    assert client.replication is not None
    login, _ = role_logins(client.replication, server)
    logins = [replace(login, options={**login.options, "password": secret})]
    arguments = {**client.arguments, **login_arguments(logins)}
    answer = await client.host.call_in_turn("login", arguments, timeout_s=LOGINS_S)
    trials = login_trials(logins, answer)
    return None if trials is None else trials[0].outcome
