"""The cluster of a seed with its programs, and the means by which episodes start calls.

STATE-COPY  Disks with equal stamps have equal catalogs, and a disk has every block that its catalog names.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from itertools import count
from typing import Any

from tests.lab.ring.disks.guarantee import Guarantee
from tests.lab.ring.disks.stage import Stage
from tests.lab.ring.groups.sessions import SessionsPlugin
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import SetAside
from tests.lab.ring.states.backups import Backups
from tests.lab.ring.states.connection import RETRY, Connection
from tests.lab.ring.states.copy import INVALID, PLAIN, RISKY
from tests.lab.ring.states.last_copies import LastCopies
from tests.lab.ring.states.ledger import Ledger
from tests.lab.ring.states.plan import MB, Plan
from tests.lab.ring.states.program import Call, Program
from tests.lab.ring.states.runtime import SECOND
from vsync.services.states.catalog import BLOCK, KINDS
from vsync.store.blocks import PLENTY
from vsync.store.copies import Stamp
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted

MOST_PROGRAMS = 6


class StatesGuarantee(Guarantee):
    """It knows one more cause of a reported loss."""

    def copy_lost(self) -> None:
        super().copy_lost()
        if self._cluster.checkers.quorum.node_list is None:
            self.cause = "a file was lost before the first view, and its node cannot know that it was empty"


class _Sessions(SessionsPlugin):
    def stopped(self, node: SimNode) -> None:
        for session in [each for each in self.sessions.values() if each.node is node]:
            assert isinstance(session, Connection)
            session.hang_up()


class World(Stage):
    """Each era has one name for each kind of state."""

    store, prefix, guarantee_type = "states", "STATE", StatesGuarantee
    plan: Plan

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        plugin = _Sessions(0)
        super().__init__(plan, trace, [plugin])
        self.sessions = plugin.sessions
        self.new_number = count(2).__next__  #: for programs, sessions and writes
        self.programs: list[Program] = []
        self.ledgers: dict[str, Ledger] = {}
        self.rooms: dict[SimNode, int] = {}  #: of the disks that are nearly full
        self.corrupted: set[SimNode] = set()  #: hosts whose disks have lost blocks
        self.has_had_full_disks = False
        self.final_outcomes = (*self.final_outcomes, *["quota"] * (MB in plan.budgets))
        self._catalogs: dict[Stamp, dict[bytes, bytes]] = {}
        self.last_copies = LastCopies(self.cluster, self.must_survive)
        self.backups = Backups(self)
        self._chore: Call | None = None
        self.cluster.trace.subscribe(Noted, self._noted)

    def close(self) -> None:
        """Kill the programs, while the world still exists."""
        self._trace = None
        for program in self.programs:
            program.runtime.halt()
        self.backups.close()

    # -- the nodes

    def started(self, node: SimNode) -> None:
        """A full disk outlasts its process."""
        super().started(node)
        node.on_give_up = partial(self._given_up, node)
        self.last_copies.started(node)
        if node in self.rooms:
            node.disk_measured(self.rooms[node])

    def set_room(self, host: SimNode, room: int) -> None:
        """Let other files take or free the space of a disk."""
        if host.has_state_dir and room != self.rooms.pop(host, PLENTY):
            self.say(f"the disk of node {host.id} has {room} bytes of room")
            host.disk_measured(room)
        if host.has_state_dir and room < PLENTY:
            self.rooms[host], self.has_had_full_disks = room, True

    def is_covered(self, name: str) -> bool:
        """True if what anybody is told now about this state must be true."""
        return name.endswith(f"-{self.guarantee.era}") and not self.guarantee.gaps

    def must_survive(self, name: str) -> bool:
        """True if it is covered, and nobody has asked for its deletion."""
        return self.is_covered(name) and not self.ledgers[name].has_deletions

    def _given_up(self, node: SimNode, file: SetAside) -> None:
        self.met["file given up"] += 1
        if file.store == self.store:
            self.last_copies.deleted(node, file.copy)

    def _noted(self, event: Noted) -> None:
        if self._trace is not None and event.name.startswith(("states.", "view_installed")):
            self.say(f"{event.who} {event.text()}")
        if event.name == "states.garbage":
            raise Violation("STATE-COPY", f"{event.who}: {event.text()}")

    def _stored(self, node: SimNode, step: str) -> None:
        self._step(step)
        if step != "synced" or (copy := node.copies[self.store]).stamp is None:
            return
        self.last_copies.written(node)
        rows = {key: row for key, row in copy.rows.items() if key[:1] in KINDS}
        if (other := self._catalogs.setdefault(copy.stamp, rows)) != rows:
            raise Violation("STATE-COPY", f"node {node.id} has {rows} at {copy.stamp}, but another had {other}")
        if all(key[1:] in node.blocks for key in rows if key[:1] == BLOCK):
            self.corrupted.discard(node)
        elif node not in self.corrupted:
            raise Violation("STATE-COPY", f"node {node.id} lacks a block of its copy at {copy.stamp}")

    def have_disks_all_rows(self) -> bool:
        """True if all disks have the same stamp, and the blocks that it needs."""
        disks = [node for node in self.running() if node.has_state_dir]
        return len({node.copies[self.store].stamp for node in disks}) <= 1 and not self.corrupted.intersection(
            disks
        )

    # -- programs

    def connect(self, program: Program) -> Connection:
        """Open a session at the program's node."""
        number = self.new_number()
        connection = self.sessions[number] = Connection(program, number)
        return connection

    def exited(self, program: Program) -> None:
        """Close its session, and forget its calls."""
        if program in self.programs:
            self.programs.remove(program)
        for call in [call for call, owner in self.calls.items() if owner is program]:
            call.outcome = "killed"
            del self.calls[call]
        if program.session is not None:
            program.session.hang_up()

    def crashes(self, host: SimNode) -> None:
        """Its programs may lose their power, too."""
        if self.rng.random() < 0.5:
            for program in [each for each in self.programs if each.node is host]:
                program.kill()

    def forget_removed_hosts(self) -> None:
        """Kill the programs of the hosts that are no longer nodes."""
        for program in [each for each in self.programs if each.node is not self.cluster.nodes.get(each.node.id)]:
            program.kill()

    def program_at(self, host: SimNode, kind: str = "", is_new: bool = False) -> Program:
        """Return a program at this host that has a state of the current era."""
        kind = kind or self.rng.choice(self.plan.kinds)
        name = f"{kind}-{self.guarantee.era}"
        ledger = self.ledgers.setdefault(name, Ledger(name))
        members = [each for each in self.programs if each.driver is not None or each.session is None]
        found = [each for each in members if each.node is host and each.ledger is ledger and not each.is_closing]
        if found and not is_new:
            return self.rng.choice(found)
        idle = [each for each in members if each not in self.calls.values()]
        if len(self.programs) >= MOST_PROGRAMS and idle:
            idle[0].kill()
        self.programs.append(Program(self, host, kind, ledger))
        return self.programs[-1]

    # -- calls

    def call(self, program: Program, verb: str, limit: int | None = None, kind: str = PLAIN) -> Call:
        """Start a read, a write or a ``resume``, with a timeout of ``limit`` µs."""
        return self.start(program, verb, program.call(verb, limit and limit / SECOND, kind))

    def command(self, host: SimNode, verb: str) -> Call:
        """Start a command."""
        program = self.program_at(host, is_new=True)
        program.is_closing = True
        return self.start(program, verb, program.recover() if verb == "recover" else program.command(verb))

    def start(self, program: Program, verb: str, flow: Coroutine[Any, Any, str]) -> Call:
        """Start a flow that returns its outcome."""
        call = Call(f"{verb} {program.ledger.name}")
        self.calls[call] = program

        async def make() -> None:
            call.outcome = await flow
            self.calls.pop(call, None)
            self.met[f"{verb}: {call.outcome}"] += 1
            self._step("told")
            if verb == "write" and call.outcome == "ok" and self.rng.random() < 0.3:
                self.cluster.scheduler.after(0, self._read_elsewhere, program)

        program.runtime.start(make())
        return call

    def _read_elsewhere(self, writer: Program) -> None:
        """A stale read is most likely just after a write."""
        others = [each for each in self.programs if each.ledger is writer.ledger and each.node is not writer.node]
        if others := [each for each in others if each.driver is not None and not each.is_closing]:
            self.call(self.rng.choice(others), "read", self.timing.lease)

    def burst(self, hosts: Sequence[SimNode] = ()) -> None:
        """Start a few random calls within some milliseconds."""
        for _ in range(self.rng.randint(2, 7)):
            self.cluster.scheduler.after(self.rng.randint(0, 8_000), self._act, hosts)

    def _act(self, hosts: Sequence[SimNode]) -> None:
        rng, host = self.rng, self.rng.choice(hosts or self.running() or list(self.cluster.nodes.values()))
        if "backups" in self.plan.traits and rng.random() < 0.1:
            self.backups.back_up(host, rng.random() < 0.5) if rng.random() < 0.8 else self.backups.recover(host)
            return
        trait = rng.choice(
            ["invalid", "risky", "kill", "close", "disconnect", "stall", "delete", "discard", "stuck"]
        )
        trait = trait if trait in self.plan.traits and rng.random() < 0.7 else ""
        if trait in ("delete", "discard"):
            verbs = ["discard", "discard", "set_access", "set_limits"]
            self.command(host, trait if trait == "delete" else rng.choice(verbs))
            return
        program, lease = self.program_at(host, is_new=rng.random() < 0.1), self.timing.lease
        if trait == "stuck" and program.session is not None:
            program.session.get_stuck(rng.randint(RETRY, 2 * RETRY))
        for _ in range(rng.choice([1, 1, 1, 3])):
            limit = rng.choice([rng.randint(1, 5_000), lease, *[4 * lease] * 3, None, None])
            verb = "read" if rng.random() < 0.2 else "write"
            self.call(program, verb, limit, trait if trait in (INVALID, RISKY) else PLAIN)
        if trait in ("kill", "close", "disconnect", "stall"):
            self.cluster.scheduler.after(rng.randint(0, 5_000), self.disturb, program, trait)

    def disturb(self, program: Program, how: str) -> None:
        """Kill a program, close its replica, cut its connection, or stall it."""
        if program not in self.programs:
            return
        self.say(f"{program}: {how}")
        self.met[f"program: {how}"] += 1
        if how == "stall":
            program.stalled_until = self.cluster.scheduler.now + self.rng.choice([5_000, self.timing.lease])
        elif how == "disconnect" and program.session is not None:
            program.session.hang_up(self.rng.randint(0, len(program.session.unread)))
        elif how != "disconnect":
            program.kill() if how == "kill" else program.close()

    def probe(self, host: SimNode) -> Call:
        """Write."""
        return self.call(self.program_at(host), "write")

    def audit(self, host: SimNode, most: int | None = None) -> None:
        """Read each state. A new program notices a loss that an older one would report by itself."""
        for kind in self.plan.kinds:
            program = self.program_at(host, kind, is_new=most is None or self.rng.random() < 0.5)
            self.call(program, "read", most and 4 * self.timing.lease)

    def do_chores(self, desk: SimNode) -> None:
        """Decide about a loss that a program has reported. Stop those that must open the state again."""
        for program in [each for each in self.programs if each.must_open_again]:
            program.kill()
        if self.guarantee.is_reported and self._chore not in self.calls:
            self.guarantee.is_reported = False
            if "backups" in self.plan.traits and self.rng.random() < 0.7:
                self._chore = self.backups.recover(desk)
                return
            verb = self.rng.choice(["resume", "resume", "recover", "accept_loss", "delete"])
            if verb != "resume":
                self._chore = self.command(desk, verb)
            for kind in self.plan.kinds if verb == "resume" else ():
                self._chore = self.call(self.program_at(desk, kind), verb, 4 * self.timing.lease)
