"""What a replica reports to operators, and how a command collects the reports of all replicas."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

import msgpack

from vsync.client.membership import Membership
from vsync.errors import RequestFailed
from vsync.helpers.shapes import COUNT, fits, unpacked
from vsync.ipc.channel import Channel
from vsync.replicas.member import Member
from vsync.services.states.extents import BATCHES, Batch
from vsync.types.status.replicas import ReplicaRow

_SHAPE = (str, int, str, COUNT, COUNT, ...)


class _Report(NamedTuple):
    state: str
    version: int
    generation: str
    begun: int  #: entries, including one whose callback has not returned
    applied: int
    batches: tuple[Batch, ...] = ()  #: the last ones, for a recovery. The library of 0.7.0 tells none


def answer_surveys(group: Membership, member: Member) -> None:
    """Let the session report on this member. It does not need the replica's thread, which may be blocked."""

    def report() -> bytes:
        lengths = member.feed.index, member.applier.index
        batches = () if member.current else tuple(member.feed.batches.copy())
        fields = member.state, member.applier.own_version, member.generation, *lengths
        return bytes(msgpack.packb((*fields, (), "", batches)))  # the commands of 0.7.0 demand the empty fields

    group._reporter = report
    group._report()


def survey(channel: Channel, timeout: float) -> list[ReplicaRow] | None:
    """Return all replicas that this user may see, or ``None`` if the daemon refuses to ask them."""
    found = survey_with_batches(channel, timeout)
    return None if found is None else [row for row, _ in found]


def survey_with_batches(channel: Channel, timeout: float) -> list[tuple[ReplicaRow, tuple[Batch, ...]]] | None:
    """Like ``survey``, and with the last batches of each replica that cannot follow its state."""
    listed: list[Mapping[str, Any]] = []
    while True:
        try:
            page = channel.call("group", "replicas", {"after": listed[-1]["group"] if listed else ""}, timeout)
        except RequestFailed:
            return None
        listed += page["replicas"]
        if not page["more"]:
            return [row for _, members in groupby(listed, itemgetter("group")) for row in _rows(list(members))]


def _rows(members: Sequence[Mapping[str, Any]]) -> list[tuple[ReplicaRow, tuple[Batch, ...]]]:
    reports = [_decode(member.get("report", b"")) for member in members]
    fresh = [report for member, report in zip(members, reports, strict=True) if report and member["answered"]]
    newest = max((max(each.begun, each.applied) for each in fresh if each.state == "current"), default=None)
    return [
        (_row(member, report, newest), report.batches if report else ())
        for member, report in zip(members, reports, strict=True)
    ]


def _decode(data: bytes) -> _Report | None:
    with contextlib.suppress(ValueError, TypeError):
        fields = unpacked(data, _SHAPE)
        return _Report(*fields[:5], *(each for each in fields[7:8] if fits(each, BATCHES)))
    return None


def _row(member: Mapping[str, Any], report: _Report | None, newest: int | None) -> ReplicaRow:
    row = ReplicaRow(
        group=member["group"], node=member["node"], session=member["session"], name=member["name"],
        pid=member["pid"], state="unknown", version=None, generation=None, applied=None, behind=None, awaited=[],
        snapshot=None,
    )  # fmt: skip
    if report is not None:
        row["state"], row["version"] = "no answer", report.version
        row["behind"] = None if newest is None else max(newest - report.applied, 0)
        if member["answered"]:
            row["state"], row["generation"] = report.state, report.generation
            row["applied"] = report.applied
    return row
