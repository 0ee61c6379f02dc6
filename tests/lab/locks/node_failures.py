"""The reactions to a failed node in the simulator: agents fence it and applications recover.

FENCED    A node counts as fenced only after an agent has reported success.
SECRET    No log event shows the password of a fence agent, even if the agent has printed it.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from dlm.table.lockspace_options import Options
from tests.lab.locks.client_requests import ClientRequests
from tests.lab.ring.simulator.host import SimNode
from vsync.service import Spawn
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted

AGENT = "fence_sim"
PASSWORD = "open-sesame"
FIRST_SESSION = 1 << 20  #: above the sessions of lock clients


def draw_options(rng: Random, token: int) -> Options:
    """Draw the options of lockspace ``default``; ``token``: the token timeout in µs."""
    if rng.random() < 0.5:
        return Options()
    delay = rng.choice([0, 0, max(1, token // 1000)])
    return Options(rng.random() < 0.5, delay, rng.random() < 0.3, rng.random() < 0.3)


def sections(options: Options, nodes: Sequence[str]) -> dict[str, Any]:
    """Return the sections of every node's configuration file, with a fence agent for each of ``nodes``."""
    agent = {"agent": AGENT, "timeout_s": 1, "retries": 1, "options": {"password": PASSWORD}}
    agents = {name: dict(agent) for name in nodes}
    return {"dlm": {"lockspace": {"default": options.row()}, **({"fencing": agents} if options.fencing else {})}}


def _check_secret(event: Noted) -> None:
    """SECRET. Raises ``Violation``."""
    if event.name.startswith("dlm.fenc") and PASSWORD in str(event.fields):
        raise Violation("SECRET", f"the event {event.name} shows the password of an agent")


class NodeFailures:
    """Fence agents, an application at every node that recovers, and an operator."""

    def __init__(self, clients: ClientRequests, options: Options, unknown: float, rng: Random) -> None:
        """``options``: all that any lockspace may come to demand. ``unknown``: share of agents of which nobody can
        know whether they have switched the host off.
        """
        self._clients = clients
        self._options = options
        self._rng = rng
        self._token = clients.cluster.options.timing.token
        self._session = FIRST_SESSION
        self.over = False  #: no more faults
        self.recovers_after = 0  #: µs from a failure until applications report their recovery, at least
        self._unknown = unknown
        self._unknown_rng = Random(f"locks/unknown/{clients.cluster.options.seed}")
        self._unproven: set[tuple[int, str]] = set()  #: actors and targets whose last agent did not report success
        clients.cluster.trace.subscribe(Noted, self._check_fenced)
        clients.cluster.trace.subscribe(Noted, _check_secret)
        if options.recovery:
            clients.cluster.scheduler.after(self._token, self._recover)

    def settle(self) -> None:
        """End the faults. An operator confirms that nodes are off which have no agent."""
        self.over = True
        if self._options.fencing:
            self._clients.cluster.scheduler.after(self._token, self._acknowledge)

    def program(self, node: SimNode, wanted: Spawn) -> tuple[int, int | None, bytes]:
        """Run an agent. It switches the host off and on again, or fails, or hangs, or nobody knows."""
        options = dict(line.split("=", 1) for line in wanted.stdin.decode().splitlines())
        after, code, output = self._switch(options["nodename"])
        run = node.id, options["nodename"]
        if options["action"] != "status":  # an operator's query proves nothing about an attempt that is running
            self._unproven = self._unproven - {run} if code == 0 else self._unproven | {run}
        return after, code, output

    def _switch(self, name: str) -> tuple[int, int | None, bytes]:
        cluster = self._clients.cluster
        target = next((each for each in cluster.nodes.values() if f"n{each.id}" == name), None)
        after, luck = self._rng.randint(1, self._token), self._rng.random()
        if target is None:  # a removed node stays off
            return after, 0, b""
        if luck < 0.2 or self.over:
            return after, 1, f"the power switch refuses the password {PASSWORD}".encode()
        if luck < 0.25:
            return 10 * self._token, None, b"it hangs"
        unknown = self._unknown_rng.random() < self._unknown
        if not unknown or self._unknown_rng.random() < 0.5:
            cluster.scheduler.after(max(0, after - 1), self._switch_off, target)
        return after, None if unknown else 0, b""

    def _check_fenced(self, event: Noted) -> None:
        """FENCED. Raises ``Violation``."""
        if event.name == "dlm.fenced" and (event.who.node, event.fields["target"]) in self._unproven:
            raise Violation("FENCED", f"{event.fields['target']} counts as fenced, and no agent reported success")

    def _switch_off(self, node: SimNode) -> None:
        """Switch off the host with its daemon and its clients, and start it again later."""
        if self.over:
            return
        self._clients.met["fenced"] += 1
        node.crash()
        self._clients.switched_off(node)
        self._clients.cluster.scheduler.after(self._rng.randint(1, self._token), node.start)

    def _acknowledge(self) -> None:
        """Confirm for an operator that removed nodes are off: no running node has an agent for them."""
        cluster = self._clients.cluster
        for node in sorted(cluster.nodes.values(), key=lambda node: node.id):
            if not node.up:
                continue
            for row in self._clients.lockers[node.id].fencing.rows():
                if row["actor"] is None and row["node"] not in cluster.nodes:
                    self.ask(node, "operator", "fence_ack", {"node": row["node"]})
        cluster.scheduler.after(self._token, self._acknowledge)

    def _recover(self) -> None:
        """Let the applications recover from all failures that are ready for it."""
        cluster = self._clients.cluster
        for node in sorted(cluster.nodes.values(), key=lambda node: node.id):
            locker = self._clients.lockers.get(node.id)
            if not node.up or locker is None:
                continue
            recovery = locker.recovery
            due = [failure for space in locker.table.spaces for failure in recovery.recoveries(space.name)]
            due = [failure for failure in due if locker.replica.now - failure.since >= self.recovers_after]
            for failure in filter(recovery.ready, due):
                self._clients.met["recovered"] += 1
                args = {"space": failure.space, "node": failure.node, "position": failure.position}
                self.ask(node, "recoverer", "recovered", args)
        cluster.scheduler.after(self._rng.randint(1, self._token), self._recover)

    def ask(self, node: SimNode, who: str, verb: str, args: dict[str, Any]) -> None:
        """Send a request as root, in a session of its own that stays open long enough for most replies."""
        self._session += 1
        node.open_session(self._session, who)
        node.request(self._session, 1, "dlm", verb, args)
        self._clients.cluster.scheduler.after(self._token, self._hang_up, node, node.incarnation, self._session)

    def _hang_up(self, node: SimNode, incarnation: int, session: int) -> None:
        if node.up and node.incarnation == incarnation:
            node.close_session(session)
