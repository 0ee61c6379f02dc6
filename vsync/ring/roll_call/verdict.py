"""Name the suspects, given the grades that the nodes give each other.

A bad grade shows a bad *path*, and not which end is at fault. But healthy nodes have good paths to each other. So
while a majority is healthy, a node that has no good paths to a majority is certainly sick, and no complaint of a
sick node can make a healthy one look like that. Only a path that is bad by itself is decided by node ids.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from functools import cached_property
from typing import NamedTuple

from vsync.ring.membership import connectivity
from vsync.ring.roll_call.state import RollCall
from vsync.ring.roll_call.times import CLEARLY_SLOWER, MANY_MISSED, OUTLIER_LAG, Pace
from vsync.types.views import Member
from vsync.wire.call_frame import Grade, Symptom

PERFECT = Grade()
NOISE = 2  #: a difference in lag below this says nothing


class Verdict(NamedTuple):
    """The nodes that hold up the ring. The others are a majority."""

    suspects: frozenset[int] = frozenset()
    symptom: Symptom = Symptom.SILENT


class Evidence:
    """The paths between ``nodes``. Only the votes of ``voters`` count. ``grades`` are by caller and called node."""

    def __init__(
        self,
        roll: RollCall,
        pace: Pace,
        nodes: Set[int],
        voters: Set[int],
        grades: Mapping[int, Mapping[int, Grade]],
    ) -> None:
        self._roll, self._pace, self._nodes, self._voters = roll, pace, nodes, voters
        self._heard = grades.keys() & voters
        self._paths: dict[tuple[int, int], Grade] = {}
        for caller in grades.keys() & nodes:
            for called, grade in grades[caller].items():
                if called in nodes and called != caller:
                    worse = Grade(*map(max, grade, self._path(caller, called)))
                    self._paths[caller, called] = self._paths[called, caller] = worse

    def verdict(self, is_urgent: bool = False) -> Verdict:
        """Return the suspects. If it ``is_urgent``, the slowest node is one even though it answers in time."""
        if silent := self.silent():
            return Verdict(silent, Symptom.SILENT)
        if unreliable := self._unreliable(is_urgent):
            return Verdict(unreliable, Symptom.LOSSY)
        return Verdict(self._ends_of_broken_paths(), Symptom.PATH)

    def silent(self) -> frozenset[int]:
        """Return the nodes that have no working paths to a majority now."""
        ends = {node for (node, _), grade in self._paths.items() if grade.silence >= self._pace.allowed}
        return self._if_dispensable({node for node in ends if self.silence(node) >= self._pace.allowed})

    def silence(self, node: int) -> int:
        """Return for how many intervals a node has had no working paths to a majority."""
        return self._roll.typical({voter: self._path(node, voter).silence for voter in self._voters})

    def stands_out(self, node: int) -> bool:
        """True if this node has recently been at least three times as slow as the majority."""
        return self._lag(node) >= self._unusual_lag

    @cached_property
    def _unusual_lag(self) -> int:
        return OUTLIER_LAG * self._roll.typical({voter: self._lag(voter) for voter in self._voters})

    def _lag(self, node: int) -> int:
        return self._roll.typical({voter: self._path(node, voter).lag for voter in self._voters})

    def _unreliable(self, is_urgent: bool) -> frozenset[int]:
        """Return the end of the worst path whose other paths are clearly worse than those of the other end."""
        allowed = self._pace.allowed
        bad = [(g.silence >= allowed, g.lag, ends) for ends, g in self._paths.items() if g.missed or is_urgent]
        if not bad:
            return frozenset()
        (better_lag, _), (worse_lag, worse) = sorted((self._lag(node), node) for node in max(bad)[2])
        is_clear = worse_lag >= CLEARLY_SLOWER * better_lag + NOISE and self.stands_out(worse)
        return self._if_dispensable({worse} if is_clear else set())

    def _ends_of_broken_paths(self) -> frozenset[int]:
        """Return the nodes outside the largest group without a broken path. Voters stay rather than newcomers."""
        broken = {ends for ends, g in self._paths.items() if self._is_broken(g)}
        if not broken:
            return frozenset()
        members = {Member(node, 0) for node in self._nodes}
        rows = {a: (0, frozenset(b for b in members if (a.node, b.node) not in broken)) for a in members}
        voters = connectivity.largest_clique((m for m in members if m.node in self._voters), rows)
        staying = connectivity.clique(min(voters), members, rows, voters)
        return self._if_dispensable({member.node for member in members - staying})

    def _is_broken(self, path: Grade) -> bool:
        is_unusually_lossy = path.missed >= MANY_MISSED and path.lag >= self._unusual_lag
        return path.silence >= self._pace.lasting or is_unusually_lossy

    def _if_dispensable(self, suspects: Set[int]) -> frozenset[int]:
        # A path that nobody has measured looks perfect, so only nodes that are heard can form the majority.
        return frozenset(suspects if self._roll.is_majority(self._heard - suspects) else ())

    def _path(self, a: int, b: int) -> Grade:
        return self._paths.get((a, b), PERFECT)
