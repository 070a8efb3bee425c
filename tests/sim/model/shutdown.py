"""The orderly shutdown of a host: systemd's part, and host_program/server/host_shutdown.sh.

The host announces the shutdown and waits while the handover advances. Then systemd stops PostgreSQL
and ends SSH, in either order. It refuses every start from the beginning until the shutdown ends.
"""

from dataclasses import dataclass, field

from tests.sim.model.kernel import Owner, Steps
from tests.sim.model.postgres import Host
from tests.sim.model.world import World

GUARD_WAIT_S = 3.5
LONGEST_WAIT_S = 4.3
WAIT_AFTER_DISARMING_S = 1.0
WAIT_FOR_NEXT_STEP_S = 10.0
DELAY_LIMIT_S = 85.0
POLL_S = 0.05

NOTE_OF_VERB = {
    **dict.fromkeys(("checkpoint_now", "stop", "slots_send", "unarchived"), "handover"),
    **dict.fromkeys(("wal_end", "wal_send"), "wal_needed"),
}
"""The steps of a handover, and the note that each leaves for the shutdown (gate.sh)."""


@dataclass(slots=True, eq=False)
class Shutdown:
    """One shutdown of a host. Its fault decides which of the steps are taken, and when."""

    world: World
    host: Host
    process: Owner = field(default_factory=Owner)
    """The steps, which end if the power goes."""
    has_note: bool = False
    session_life: int | None = None
    """The run of the server in which the announcing session is open."""
    is_ssh_stopped: bool = False
    notes: dict[str, bool] = field(default_factory=dict[str, bool])
    """The notes that the handover has left. The value is False once a note is withdrawn."""
    running_steps: int = 0
    advanced_at: float = 0.0

    def begin(self) -> None:
        host = self.host
        host.shutdown = self
        host.start_requested, host.start_waits_until, host.is_starting = False, 0.0, False
        self.world.log(host.name, "its host begins to shut down")

    def announce(self) -> Steps:
        """Announce the shutdown, and give a daemon time to act on it."""
        world, host, server = self.world, self.host, self.host.server
        self.has_note = server.postmaster
        if not server.lets_in(world.now):
            return
        self.session_life, began = server.life, world.now
        was_armed, needed_at, self.advanced_at = host.lease is not None, began, began
        world.happened("announced", host)
        while self.session_life is not None:
            if self.running_steps:
                self.advanced_at = world.now
            if not was_armed or server.postmaster or host.lease is not None:
                needed_at = world.now
            if self.notes.get("wal_needed" if server.standby_signal else "handover"):
                ends_at = self.advanced_at + WAIT_FOR_NEXT_STEP_S
            else:
                limit_s = LONGEST_WAIT_S if server.standby_signal else GUARD_WAIT_S
                if was_armed and self.notes.get("handover"):
                    limit_s = WAIT_FOR_NEXT_STEP_S
                unneeded_at = max(needed_at, self.advanced_at) + WAIT_AFTER_DISARMING_S
                ends_at = min(self.advanced_at + limit_s, unneeded_at)
            if world.now >= min(ends_at, began + DELAY_LIMIT_S):
                self.session_life = None
            yield POLL_S

    def note_start_of_handover(self) -> None:
        if self.has_note and "handover" not in self.notes:
            self.notes["handover"], self.advanced_at = True, self.world.now

    def run_step(self, verb: str, steps: Steps) -> Steps:
        """Run a verb of the host program, and wait for it if it is a step of the handover."""
        if verb not in NOTE_OF_VERB or not self.has_note:
            return (yield from steps)
        self.notes[NOTE_OF_VERB[verb]] = True
        self.running_steps += 1
        try:
            return (yield from steps)
        finally:
            self.running_steps -= 1
            self.advanced_at = self.world.now

    def stop_server(self) -> Steps:
        """Stop PostgreSQL through its unit, which kills a server that does not react."""
        world, server = self.world, self.host.server
        yield world.random.uniform(0.02, 0.4)
        world.shut_down(server, fast=not (server.stopped or server.postmaster_stopped))
        world.die(server)

    def stop_ssh(self) -> None:
        """Refuse logins, and end every session with the verb that runs in it."""
        host = self.host
        self.is_ssh_stopped, host.locked = True, None
        host.logouts += 1
        if host.rejoin is not None:
            host.rejoin.process.alive = False

    def stop_watcher(self) -> None:
        watcher = self.host.watcher
        if watcher is not None:
            watcher.process.alive, watcher.shown = False, None

    def resume(self, why: str) -> None:
        """Start what has been stopped, in the same boot: after a cancellation or a soft reboot."""
        world, host = self.world, self.host
        host.shutdown = None
        world.log(host.name, why)
        if host.watcher is not None and host.has_units:
            host.watcher.start()
        if host.enabled and not host.kept_down:
            world.kernel.after(0.1, lambda: world.start_service(host, by="its service manager"))
