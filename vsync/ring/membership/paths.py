"""Which node hears which, as far as PATHS frames have told. ``survey`` sends them and acts on the result."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import permutations
from typing import NamedTuple

from vsync.types.views import Member
from vsync.wire.membership_frames import Row


class Report(NamedTuple):
    """The newest row of a node."""

    member: Member
    row: Row
    at: int  #: when it arrived
    since: int  #: from when on the node's rows have arrived without a gap


@dataclass(slots=True, eq=False)
class Paths:
    """What one node knows. The argument ``after`` is the time before which news count as old."""

    outside: dict[Member, int] = field(default_factory=dict)  #: alive and not in this ring: when last heard of
    welcome: set[Member] = field(default_factory=set)  #: those of them that have no broken path to a member
    heard: dict[Member, int] = field(default_factory=dict)  #: when the last PATHS frame of each arrived
    reports: dict[int, Report] = field(default_factory=dict)  #: by node
    broken: list[tuple[int, int]] = field(default_factory=list)  #: the second node does not hear the first

    def introduced(self, member: Member, now: int) -> None:
        """A frame has shown that this member is alive."""
        if member in self.outside:
            self.outside[member] = now

    def is_news(self, member: Member, row: Row) -> bool:
        """True if the row is newer than the known one."""
        known = self.reports.get(member.node)
        return known is None or (known.member, known.row[0]) < (member, row[0])

    def note(self, member: Member, row: Row, now: int, window: int) -> None:
        """Take a row as the newest of its node.

        Half a ``window`` without rows is a gap. The node or the network may have stood still, and a row from that
        time lacks nodes whose paths work.
        """
        known, after = self.reports.get(member.node), now - window // 2
        since = known.since if known is not None and known.member == member and known.at > after else now
        self.reports[member.node] = Report(member, row, now, since)

    def rows(self, after: int) -> Mapping[Member, Row]:
        """Return the rows that are not old."""
        return {report.member: report.row for report in self.reports.values() if report.at > after}

    def find_broken(self, after: int, window: int) -> list[tuple[int, int]]:
        """Return the broken paths between nodes that have both been sending for the time of ``window``."""
        reports = [report for _, report in sorted(self.reports.items()) if report.at > after]
        found = []
        for source, target in permutations(reports, 2):
            path = source.member.node, target.member.node
            tried = min(source.at, target.at) - max(source.since, target.since) >= window
            just_silent = source.at <= after + window // 2  # it may have died
            if source.member not in target.row[1] and (path in self.broken or (tried and not just_silent)):
                found.append(path)
        return found
