"""Find out whether a merge can succeed, while the ring goes on working.

A node that is alive may be left out of a ring because it and one member do not hear each other. Each attempt to
take it in would stop the ring for a consensus timeout, and end as before. So as long as such a node lives, all
nodes send each other a PATHS frame at each merge interval. It says whom the sender hears, and passes on what the
others have said. A primary ring ignores the node until these rows show that it and all members hear each other.

A ring that is not primary has no locks to lose, and keeps trying. The survey only decides when Gather begins, never
who is a member or which view is primary.
"""

from __future__ import annotations

from collections.abc import Iterable

from vsync.ring.engine_state import EngineState
from vsync.ring.membership import connectivity
from vsync.ring.outputs import Send
from vsync.ring.roll_call import probation
from vsync.types.views import Member
from vsync.wire.frames import FrameType
from vsync.wire.membership_frames import PathsFrame, encode_paths

WINDOW = 4  #: merge intervals for which a frame proves a path
FORGOTTEN = 4  #: such times after which a node that none has heard counts as dead


def keeps_out(e: EngineState, member: Member) -> bool:
    """True if the working ring is not to be broken up for this member."""
    paths = e.paths
    return (
        member in paths.outside
        and member not in paths.welcome
        and member.node not in e.ring.by_node  # a member has restarted: the ring is broken anyway
        and e.record.last_primary == e.ring.id
        and (not probation.decides(e, member.node) or has_broken_path(e, member.node))
    )


def has_broken_path(e: EngineState, node: int) -> bool:
    """True if a path between this node and a member is known to be broken. That member may not know the node."""
    return any(node in ends and not e.ring.by_node.keys().isdisjoint(ends) for ends in e.paths.broken)


def ring_installed(e: EngineState, left_out: Iterable[Member]) -> None:
    """Begin a survey for the members that were left out, and end it for those that are in."""
    e.paths.outside.update(dict.fromkeys(sorted(left_out), e.now))
    _judge(e)


def on_merge_interval(e: EngineState) -> None:
    """Tell all nodes who hears whom, if a living node is outside the ring."""
    paths, after = e.paths, e.now - _window(e)
    if not paths.outside:
        return
    if receivers := tuple(e.others()):
        e.counters["memb_paths_tx"] += 1
        paths.heard = {member: at for member, at in paths.heard.items() if at > after}
        paths.note(e.me, (e.counters["memb_paths_tx"], frozenset({e.me, *paths.heard})), e.now, _window(e))
        e.output(Send(receivers, encode_paths(e.headers[FrameType.PATHS], PathsFrame(e.info, paths.rows(after)))))
    _judge(e)


def on_paths(e: EngineState, sender: Member, frame: PathsFrame) -> None:
    """Learn the rows. One of a node outside this ring makes this node take part in the survey."""
    paths, others = e.paths, e.others()
    paths.heard[sender] = e.now
    for member, row in frame.rows.items():
        if member.node in others and (member == sender or paths.is_news(member, row)) and _is_youngest(e, member):
            paths.note(member, row, e.now, _window(e))
            if member.node not in e.ring.by_node:
                paths.outside[member] = e.now


def _window(e: EngineState) -> int:
    """Return for how long a frame proves a path. Hosts that need a long token timeout are slow here, too."""
    return max(WINDOW * e.timing.merge, e.timing.token * 3 // 4)


def _is_youngest(e: EngineState, member: Member) -> bool:
    return member.incarnation >= e.youngest.get(member.node, 0)


def _judge(e: EngineState) -> None:
    """Decide which nodes are still outside, which of them are welcome, and which paths are broken."""
    paths, window = e.paths, _window(e)
    paths.outside = {
        member: at
        for member, at in paths.outside.items()
        if member.node not in e.ring.by_node and _is_youngest(e, member) and e.now - at < FORGOTTEN * window
    }
    if not paths.outside:
        paths.welcome, paths.broken = set(), []
        return
    ring, rows = e.ring.member_set, paths.rows(e.now - window)
    paths.welcome = paths.outside.keys() - connectivity.misfits(ring, paths.outside, rows)
    before, paths.broken = paths.broken, paths.find_broken(e.now - window, window)
    for source, target in paths.broken:
        if (source, target) not in before:
            _log_broken(e, source, target, both=(target, source) in paths.broken, known=(target, source) in before)


def _log_broken(e: EngineState, source: int, target: int, both: bool, known: bool) -> None:
    if both and not known and source > target:
        return  # the other direction has the line
    a, b = e.config.name(source), e.config.name(target)
    what = f"{a} and {b} do not hear each other" if both else f"{b} does not hear {a}"
    e.log("path_broken", what=what, nodes=[source, target], remedy="check firewalls and routes between the two")
