"""Would the simulator notice a bug? Well-known protocol bugs, many of them corosync's own, are put into the ring.

    python -m tests.lab.ring.mutants                 all of them, until each is caught; 1 if one survives
    python -m tests.lab.ring.mutants hole release    those whose name contains a word

Each mutant changes the text of functions of the production code while its context lasts. It is *caught* when a rule
is broken in a run that the unchanged code passes; an exception in the core counts as one (EVS-E28).
"""

from __future__ import annotations

import argparse
import sys
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from inspect import getsource
from pathlib import Path
from textwrap import dedent
from types import CodeType
from typing import Any

from tests.lab.ring.simulator.options import LinkOptions, Options, draw, scaled
from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.seeds import Plugins
from vsync.core.core import Core
from vsync.helpers.option_types import MAX_COUNT, SEED, whole
from vsync.quorum import counted_node_list, node_changes, policy
from vsync.ring.engine import Engine
from vsync.ring.membership import admission, commit, gather, interrupted, recovery
from vsync.ring.ordering import delivery, forwarding, token_visit
from vsync.ring.ordering.window import RingWindow
from vsync.services.nodes import NodesService
from vsync.testing.evs_views import Violation
from vsync.types.views import QuorumConfig

LIMIT = 400  #: seeds that a mutant may survive
NODES = (5, 3, 5, 4, 5, 2, 5, 7)  #: by seed
KNOWN_SEEDS = Path(__file__).with_name("known_seeds.toml")  #: for the mutants of all simulators

Change = tuple[Any, str, str]  #: a function, a piece of its text, and what stands there instead
FIRST = ""  #: in place of the piece: a statement before all others


class Mutant:
    """One bug. ``origin``: the commit of corosync that repaired it there, or the rule that it breaks.

    ``stress``: its runs, if it takes a rare combination of faults; ``plugins``: who else takes part in them.
    """

    def __init__(
        self, name: str, origin: str, *changes: Change, stress: Options | None = None, plugins: Plugins = no_plugins
    ) -> None:
        self.name, self.origin, self.changes = name, origin, changes
        self.stress, self.plugins = stress, plugins

    @property
    def seed(self) -> int:
        """The seed that is known to catch this mutant, or 1 if none is."""
        return _known_seeds().get(self.name, 1)

    def run(self, seed: int) -> Violation | None:
        """Run a seed with the faults that this mutant needs. The code has the bug only inside ``alive``."""
        chosen = replace(self.stress, seed=seed) if self.stress is not None else options(seed)
        return run(chosen, self.plugins(seed), 1).violation

    @contextmanager
    def alive(self) -> Iterator[None]:
        """While this context lasts, the production code has the bug."""
        before = [(function, function.__code__) for function, _, _ in self.changes]
        mutated = [_changed(*change) for change in self.changes]
        try:
            for (function, _), code in zip(before, mutated, strict=True):
                function.__code__ = code
            yield
        finally:
            for function, code in before:
                function.__code__ = code


@cache
def _known_seeds() -> dict[str, int]:
    return tomllib.loads(KNOWN_SEEDS.read_text(encoding="utf-8"))


def _changed(function: Any, old: str, new: str) -> CodeType:
    """Compile the function with the changed text. Raises ``ValueError`` if ``old`` is not there exactly once."""
    text = dedent(getsource(function))
    if old == FIRST:
        old, new = ":\n", f":\n    {new}\n"  # behind the parameters
    elif text.count(old) != 1:
        raise ValueError(f"{function.__qualname__} has {text.count(old)} times, not once: {old}")
    made: dict[str, Any] = {}
    exec(text.replace(old, new, 1), function.__globals__, made)
    code: CodeType = made[function.__name__].__code__
    return code


@dataclass(frozen=True, slots=True)
class Caught:
    """The run that caught a mutant, and the rule that it broke."""

    seed: int
    seeds: int  #: how many runs it took
    violation: Violation


def options(seed: int) -> Options:
    """The run of a seed, as in the suite's own selection."""
    return draw(seed, NODES[seed % len(NODES)])


def hunt(mutant: Mutant, seeds: Sequence[int]) -> Caught | None:
    """Run seeds until a rule is broken that holds without the mutant; ``None`` if that does not happen.

    Raises ``Violation`` if the rule is broken without the mutant, too: then the product has a bug.
    """
    for count, seed in enumerate(seeds, 1):
        with mutant.alive():
            found = mutant.run(seed)
        if found is not None:
            unbroken = mutant.run(seed)
            if unbroken is not None:
                raise Violation(unbroken.rule, f"seed {seed}, without a mutant: {unbroken}")
            return Caught(seed, count, found)
    return None


def main(
    argv: Sequence[str] | None = None,
    mutants: Sequence[Mutant] | None = None,
    prog: str = "python -m tests.lab.ring.mutants",
) -> int:
    """Run the command for these mutants (default: those of the ring). Return 0 if every one was caught."""
    known_ones = MUTANTS if mutants is None else mutants
    parser = argparse.ArgumentParser(prog=prog, description=__doc__.splitlines()[0])
    parser.add_argument("words", nargs="*", metavar="WORD", help="only mutants with such a name or origin")
    parser.add_argument(
        "--seeds", type=whole(1, MAX_COUNT), default=LIMIT, metavar="N", help=f"at most so many (default {LIMIT})"
    )
    parser.add_argument("--first", type=SEED, metavar="SEED", help="begin with this seed, not with the known one")
    args = parser.parse_args(argv)
    words = args.words or [""]
    chosen = [m for m in known_ones if any(word in m.name or word in m.origin.split(", ") for word in words)]
    if not chosen:
        parser.error("no mutant has such a name: " + "; ".join(m.name for m in known_ones))
    survivors = 0
    for mutant in chosen:
        began = time.monotonic()
        known = [mutant.seed] if args.first is None else []
        caught = hunt(mutant, [*known, *range(args.first or 1, args.seeds + (args.first or 1))][: args.seeds])
        survivors += caught is None
        print(_row(mutant, caught, args.seeds, time.monotonic() - began), flush=True)
    print(f"{len(chosen) - survivors} of {len(chosen)} mutants caught")
    return 1 if survivors else 0


def _row(mutant: Mutant, caught: Caught | None, seeds: int, spent: float) -> str:
    if caught is None:
        verdict = f"SURVIVED {seeds} seeds"
    else:
        verdict = f"{caught.violation.rule:<8} seed {caught.seed:<4} after {caught.seeds:>3} seeds"
    return f"{mutant.name:<58} {mutant.origin:<18} {verdict}, {spent:.1f} s"


#: Faults that have to come together for some mutants to do harm.
LARGE = Options(timing=scaled(0.2), big=0.3, packet_bytes=1400, crash=2, partition=2, links=LinkOptions(loss=0.05))
CRASHES = Options(
    nodes=4, timing=scaled(0.2), crash=4, safe=0.5, fault_interval=100_000, send_interval=5_000,
    links=LinkOptions(loss=0.1, duplicate=0.5),
)  # fmt: skip
LOSSES = Options(
    nodes=4, chaos=1_000_000, timing=scaled(0.2), partition=1, send_interval=3_000, links=LinkOptions(loss=0.1)
)
#: A busy ring. In an idle one, accepted duplicates of the token would multiply without end before they do harm.
DUPLICATES = Options(nodes=3, timing=scaled(0.2), send_interval=3_000, links=LinkOptions(duplicate=0.02))
#: Members restart within milliseconds while their last packets are on a long way, and some reach one survivor only.
LATE = Options(
    nodes=3, timing=scaled(0.2), crash=4, fast_restart=1.0, fault_interval=60_000, send_interval=3_000,
    packet_bytes=100, links=LinkOptions(300, 900, loss=0.02, reorder=0.5, reorder_delay=20_000),
)  # fmt: skip
#: Two nodes that lose sight of each other and die while they write, all the time.
LONERS = Options(
    nodes=2, timing=scaled(0.1), chaos=1_000_000, send_interval=100_000, crash=2, partition=1,
    fault_interval=25_000, fast_restart=1.0,
)  # fmt: skip
#: Many rings that break while they are made, and crashes meanwhile.
ATTEMPTS = Options(
    nodes=3, timing=scaled(0.2), crash=2, partition=2, nested=8, fault_interval=40_000, fast_restart=1.0,
    links=LinkOptions(loss=0.1, cut_in_flight=True),
)  # fmt: skip
LAST_MAN = replace(ATTEMPTS, nodes=5, quorum=QuorumConfig("last_man_standing"))
#: The set of nodes changes all the time, too.
NODES_CHANGE = Options(
    nodes=4, timing=scaled(0.2), chaos=3_000_000, crash=2, partition=3, nested=4, fault_interval=50_000,
    fast_restart=0.8, nodes_interval=60_000, links=LinkOptions(loss=0.05, cut_in_flight=True),
)  # fmt: skip
#: The same with shorter timers, and more often.
NODES_HURRY = replace(
    NODES_CHANGE, timing=scaled(0.1), chaos=1_500_000, crash=1, nested=2, fault_interval=40_000,
    nodes_interval=20_000,
)  # fmt: skip
FOREIGN = Options(nodes=3, timing=scaled(0.2), partition=2, foreign=2)
CONFIGURED = Options(nodes=3, timing=scaled(0.2), chaos=2_000_000, partition=1, settings_interval=100_000)
MANAGED = Options(
    nodes=3, timing=scaled(0.1), chaos=2_000_000, crash=1, partition=2, fault_interval=150_000,
    key_store_interval=20_000,
)  # fmt: skip
#: The token mostly rests, and the FORWARD frames meet all kinds of faults.
RESTING = Options(
    nodes=3, timing=scaled(0.2), chaos=2_000_000, crash=2, partition=1, pause=1, forwarded=0.95,
    send_interval=10_000, links=LinkOptions(loss=0.05, duplicate=0.05, reorder=0.05, reorder_delay=5_000),
)  # fmt: skip
#: So many forwarded messages that the token would never rotate if they could keep it.
FLOOD = Options(nodes=3, chaos=1_500_000, forwarded=1.0, send_interval=1_000, packet_bytes=1400)

MUTANTS = (
    Mutant("a duplicate token counts as a visit", "corosync 79c60fd0",
        (token_visit.on_token, 'e.counters["rx_token_dropped"] += 1', """
        if ring is not None and token.ring == ring.id and token.token_seq == ring.token_seq:
            ring.stable = max(ring.stable, min(token.aru, ring.last_aru, ring.aru))
            ring.release(ring.stable)"""), stress=CRASHES),
    Mutant("a packet behind a SAFE one is confirmed too early", "",
        (RingWindow.confirmable, "not self.alone", "False")),
    Mutant("a duplicate token is accepted", "",
        (token_visit.on_token, "token.token_seq <= ring.token_seq", "token.token_seq < ring.token_seq"),
        stress=DUPLICATES),
    Mutant("the ring's sequence is restored when recovery fails", "corosync 6aa47fde",
        (gather.enter, FIRST, "if e.state is State.RECOVERY: e.ring_seq = e.highest_ring_seq = e.ring.id.seq")),
    Mutant("a restarted node loads the id of a ring it was in", "corosync 3675dace",
        (commit._accept, "ring_seq=e.ring_seq", "ring_seq=e.ring.id.seq")),
    Mutant("the old ring is saved at every attempt", "corosync ef05817c",
        (gather.enter, FIRST, "if e.state is State.RECOVERY and e.forming: e.ring.id = e.forming.ring.id")),
    Mutant("a duplicate commit token starts the first token again", "corosync 4ee84c51",
        (commit.on_commit, "token.hop <= forming.hop", "token.hop < forming.hop")),
    Mutant("recovery ends before everybody is known to have all", "corosync be835fb3",
        (recovery.step, "complete_visits == 2", "complete_visits == 1")),
    Mutant("recovery ends while others still have packets to send", "corosync b4367e60",
        (recovery.step, "forming.ring.visits < 2 or token.backlog or forming.queue", "False"), stress=LARGE),
    Mutant("pieces are forgotten before the rest is delivered", "corosync e7a82370",
        (recovery.begin, FIRST, "e.ring.assembling.clear()"), stress=LARGE),
    Mutant("who is called failed counts itself as failed", "corosync d4db2ea5",
        (gather._learn, "_close(e)", "g.failed |= join.failed & {e.me}; _close(e)")),
    Mutant("packets are released one visit early", "",
        (token_visit.visit, "token.aru < ring.last_aru", "True")),
    Mutant("anybody may raise the token's aru", "",
        (token_visit._update_token, "token.aru_node in (0, e.me.node)", "True"), stress=LOSSES),
    Mutant("missing packets are not requested", "",
        (token_visit._request_missing, FIRST, "return")),
    Mutant("a safe message is delivered at once", "",
        (delivery.deliver, "packet.flags & SAFE", "False")),
    Mutant("the old ring's window stays open while committed", "",
        (token_visit.on_data, "e.state in _OLD_RING_OPEN", "e.ring.id == ring_id"),
        stress=LATE),
    Mutant("the record is written after the token has left", "",
        (Engine.take_outputs, "return out", "return sorted(out, key=lambda x: type(x).__name__ == 'Persist')"),
        stress=LONERS),
    Mutant("recovered packets are not put into the old window", "",
        (recovery.absorb, FIRST, "return")),
    Mutant("the transitional view is made of names only", "",
        (recovery.begin, " and entries[m.node].old_ring == old.id", "")),
    Mutant("behind a hole everybody's messages are delivered", "",
        (recovery._leave_for, "if old.by_node[packet.origin] in senders", "if True")),
    Mutant("a large message that was half sent is dropped", "",
        (recovery.start_ring, "e.queue.appendleft(e.whole)", "pass"), stress=LARGE),
    Mutant("what waits for the token is lost at a view change", "",
        (recovery.start_ring, FIRST, "e.queue.clear()")),
    Mutant("a forwarded message overtakes an ordinary one", "forwarding rule 1",
        (forwarding.accept, " or e.queue or e.pieces", ""), stress=RESTING),
    Mutant("the holder numbers others' messages behind a gap", "forwarding rule 2",
        (forwarding._number_received, "ring.aru == token.seq", "True"), stress=RESTING),
    Mutant("a packet is a receipt although its origin lacks one", "CONFIRMED",
        (forwarding._number, "ring.aru == token.seq", "True"), stress=RESTING),
    Mutant("an author relies on its FORWARD frame", "forwarding rule 3",
        (forwarding.at_visit, "if state.under_way", "if state.unsent"), stress=RESTING),
    Mutant("forwarded messages are lost at a view change", "forwarding rule 3",
        (recovery._leave_for, "old.forwarding is not None", "False"), stress=RESTING),
    Mutant("a copy of a forwarded message is delivered", "forwarding rule 4",
        (delivery._open, "messages[copies:]", "messages"), stress=RESTING),
    Mutant("a forwarded message behind a lost one is delivered", "forwarding rule 4",
        (delivery._open, "[] if is_behind_lost_message", "messages if is_behind_lost_message"), stress=RESTING),
    Mutant("the holder numbers any number of packets", "forwarding rule 5",
        (forwarding._number_while_holding, FIRST, "return at_visit(e, ring, state, token)"), stress=FLOOD),
    Mutant("numbering extends the hold", "forwarding rule 5",
        (forwarding.plan_rest, "ring.last_accepted +", "e.now +"),
        stress=replace(FLOOD, chaos=3_000_000, send_interval=100_000)),
    Mutant("a lost FORWARD frame waits for the next rotation", "forwarding rule 6",
        (Engine._forwarding_is_late, FIRST, "return"), stress=replace(RESTING, timing=scaled(1.0))),
    Mutant("a lost last packet waits for the next rotation", "forwarding rule 7",
        (forwarding.plan_rest, "if not is_watched", "if False"), stress=replace(RESTING, timing=scaled(1.0))),
    Mutant("a restarted node is taken for its former life", "",
        (Engine.__init__, "Member(config.node, incarnation)", "Member(config.node, 1)")),
    Mutant("each member judges a view by its own mark", "QUO-Q2",
        (Core._install, "view = as_view(c)", """
    from dataclasses import replace
    own = c.entries[self.me.node]
    mark = {name: getattr(own, name) for name in ("last_primary", "cluster_id", "voter_sets", "flags")}
    entries = {node: replace(entry, **mark) for node, entry in c.entries.items()}
    view = replace(as_view(c), quorum=as_view(replace(c, entries=entries)).quorum)""")),
    Mutant("an attempt is not stored", "CHAIN-K7",
        (interrupted._newest, FIRST, "return views"), stress=ATTEMPTS),
    Mutant("what was reached is not claimed", "CHAIN-K7",
        (interrupted.recovered_views, FIRST, "return ()"), stress=ATTEMPTS),
    Mutant("who missed an attempt does not make it void", "CHAIN-K7",
        (interrupted.resolve, "for ring in entry.not_recovered", "for ring in ()"), stress=ATTEMPTS),
    Mutant("the members of a view in doubt are the only electorate", "CHAIN-K7",
        (policy._required_majorities, "for base in voter_sets", "for base in voter_sets[:1]"),
        stress=LAST_MAN),
    Mutant("a node without a mark votes", "CHAIN-K8",
        (policy.eligible, "[entry for entry in every if entry.cluster_id in chains]", "every and list(entries)")),
    Mutant("a node of another lineage is taken in", "CHAIN-C7",
        (admission.acceptable, "if info.cluster_id and", "if False and"),
        (policy._certain_cluster_id, FIRST, "return 0"),
        (policy.eligible, " if entry.cluster_id in chains", ""), stress=FOREIGN),
    Mutant("majorities before and after a change need not meet", "CHAIN-C8",
        (node_changes.overlap, FIRST, "return True"), stress=NODES_CHANGE),
    Mutant("the highest version of the nodes counts, not the newest", "CHAIN-C8",
        (counted_node_list._choose, FIRST, """
    best = max((each for names in named.values() for each in names), key=lambda n: (n.node_list.version, n[0]))
    if best.node_list.version:
        return best.node_list, (), "" """), stress=NODES_HURRY),
    Mutant("what a ring that never came to be would count by counts", "CHAIN-C8",
        (counted_node_list._choose, FIRST, "named = {node: names[:1] for node, names in named.items()}"),
        stress=NODES_HURRY),
    Mutant("the nodes change while a view is installed", "CHAIN-C8",
        (NodesService.deliver, "installing or view is None or not self.host.in_view()", "view is None"),
        stress=NODES_HURRY),
    Mutant("who missed a change of the quorum counts by the former one", "QUO-Q1",
        (counted_node_list.assign_votes, "if node_list.settings else", "if False else"), stress=CONFIGURED),
    Mutant("who missed a change of the timers keeps the former ones", "SETTINGS",
        (Engine.primary_installed, "self.update_settings()", "pass"), stress=CONFIGURED),
    Mutant("a key store counts although a member has not stored it", "CHAIN-C8",
        (node_changes.changed, "change.key_store and not", "False and not"), stress=MANAGED),
    Mutant("a key store that was made from a former one counts", "CHAIN-C8",
        (NodesService._wanted, 'args.get("after") != self.host.node_list.digest', "False"), stress=MANAGED),
)  # fmt: skip


if __name__ == "__main__":
    sys.exit(main())
