"""Applies the log's batches, and detects a write that raises at some members only.

A *verdict* is an entry of the log. It says which writes of one batch have raised, and that all earlier batches
without a verdict have succeeded. The nodes store only the first verdict on a batch, and each member with another
outcome has diverged. A member answers a call, or completes a checkpoint, only when a verdict covers what that
depends on, and sends one if none does. So no outcome that a program has relied on is overruled later.

A member at which a write raises pauses, and first only *reports* that to the others. One at which it has succeeded
answers with its verdict. Otherwise the reporters send theirs when all members have reported or stay silent.

The writes of a dictionary have the same outcome at all members, so their success needs no verdict.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from vsync.client.events import Process
from vsync.errors import Diverged, OutdatedMember
from vsync.helpers.text import one_line
from vsync.replicas.link import Asker, Link, describe
from vsync.replicas.replay import OldBatches, replay

SILENT_S = 2.0  #: until a member that does not report is overruled
REPORT = "raised"  #: begins the message to the other members

Entry = Sequence[Any]  #: see ``vsync.services.states.state``
Key = tuple[int, int]


class Failed(NamedTuple):
    """In place of a result: ``apply`` has raised this."""

    error: Exception


class _Disputed(NamedTuple):
    entry: Entry
    results: list[Any]
    raised: tuple[int, ...]


class Applier:
    """``on_own`` gets the index, the serial and the results of each batch of this member."""

    def __init__(self, link: Link, version: int, on_own: Callable[[int, int, list[Any]], None]):
        self.own_version = version
        self.writes = 0  #: how many have been passed to ``apply``
        self.old = OldBatches()
        self._link, self._apply, self._on_own = link, link.machine.apply, on_own
        self.is_dictionary = link.machine.entries is not None
        self._asker = Asker(link)
        self._silent: set[Key] = set()  # members that later disputes do not wait for
        self.restart(0, 0)

    def restart(self, base: int, version: int) -> None:
        """The program has loaded the checkpoint after this entry."""
        self.index = base  #: The state has the entries up to here, and no later ones unless it ``is_paused``.
        self.version = version  #: the highest one among the writes of the state
        self._base = self._seen = self._decided = self._succeeded = self._wanted = base
        self._queue: deque[Entry] = deque()
        self._verdicts: dict[int, tuple[tuple[int, ...], str]] = {}  # on batches that have raised elsewhere
        self._last_verdict = ""
        self._disputed: _Disputed | None = None
        self._reports: dict[int, dict[Key, int]] = {}  # by batch and member: how many writes have raised
        self._reported: tuple[int, object] | None = None
        self._reported_at = 0.0

    @property
    def is_paused(self) -> bool:
        """True while it waits for the verdict on a write that has raised here."""
        return self._disputed is not None

    def require(self, version: int) -> None:
        """Raise ``OutdatedMember`` if this member must not have a state of this version."""
        if version > self.own_version:
            raise OutdatedMember(
                f"the state of {self._link.group.name!r} contains writes of version {version}, so a program of "
                f"version {self.own_version} cannot be a member. Run version {version} or later"
            )

    def is_settled(self, index: int) -> bool:
        """True if the state has the entries up to this one, and their outcome is final. If not, it will be."""
        if index <= self.index and not self.is_dictionary:
            self._wanted = max(self._wanted, min(index, self._succeeded))
        return self.has_settled(index)

    def has_settled(self, index: int) -> bool:
        """Like ``is_settled``, but without asking for a verdict. Any thread may call it."""
        return index <= self.index and (self.is_dictionary or self._decided >= min(index, self._succeeded))

    # -- the log

    def take(self, entry: Entry) -> None:
        """Take the next entry. Raises ``Diverged`` and ``OutdatedMember``."""
        self._seen = entry[0]
        if not entry[1] and entry[2] > self._base:
            self._on_verdict(entry[2], tuple(entry[4]), entry[3])
        self._queue.append(entry)
        while (self._disputed is None or self._settle(self._disputed)) and self._queue:
            self._execute(self._queue.popleft())

    def _on_verdict(self, index: int, raised: tuple[int, ...], text: str) -> None:
        self._decided, self._last_verdict = index, text
        if raised and index <= self._succeeded:
            raise self._divergence(None, text)
        if raised:
            self._verdicts[index] = raised, text
        if self._reports:
            self._reports = {later: reports for later, reports in self._reports.items() if later > index}

    def _execute(self, entry: Entry) -> None:
        index, writer, serial, version, writes = entry
        if not writer:
            self.index = index
            return
        if version > self.version:
            self.require(version)
            self.version = version
        results: list[Any] = []
        is_old = not self.is_dictionary and self.old.add(index, writer, serial)  # only a program's ``apply`` asks
        raised, apply = [], partial(replay, self._apply) if is_old else self._apply
        for write in writes:
            self.writes += 1
            try:
                results.append(apply(write))
            except Exception as error:  # noqa: BLE001 - it is the writer's result, if all members agree
                raised.append(len(results))
                results.append(Failed(error))
        if raised:
            self._disputed = _Disputed(entry, results, tuple(raised))
        elif index in self._verdicts:
            raise self._divergence(None, self._verdicts[index][1])
        else:
            self._succeeded = index
            self._finish(entry, results)

    def _settle(self, disputed: _Disputed) -> bool:
        if self._decided < disputed.entry[0]:
            return False
        raised, text = self._verdicts.pop(disputed.entry[0], ((), ""))
        if raised != disputed.raised:
            elsewhere = text or (self._last_verdict if self._last_verdict.startswith("succeeded") else "")
            raise self._divergence(disputed.results[disputed.raised[0]].error, elsewhere)
        self._disputed = None
        self._finish(disputed.entry, disputed.results)
        return True

    def _finish(self, entry: Entry, results: list[Any]) -> None:
        self.index = entry[0]
        if entry[1] == self._link.writer:
            self._on_own(entry[0], entry[2], results)

    # -- reports and verdicts

    def on_report(self, sender: Process, index: int, count: int) -> None:
        """So many writes of this batch have raised at a member."""
        key = sender.node, sender.session
        self._silent.discard(key)
        if index > self._decided:
            self._reports.setdefault(index, {})[key] = count

    def act(self, generation: object) -> None:
        """Send the report and the verdict that are due. The member has read all that its node has sent."""
        disputed, link = self._disputed, self._link
        is_asked = any(index <= self._succeeded for index in self._reports)
        if self._decided < self._succeeded and (is_asked or self._decided < self._wanted):
            self._send_verdict(self._succeeded, (), None)
        if disputed is not None:
            index = disputed.entry[0]
            if self._reported != (index, link.view):  # a new member has not heard it
                self._reported_at = self._reported_at if self._reported and self._reported[0] == index else link.now
                self._reported = index, link.view
                link.tell_others(REPORT, generation, index, len(disputed.raised))
            if link.knows_peers and self._may_decide(index, len(disputed.raised)):
                self._send_verdict(index, disputed.raised, disputed.results[disputed.raised[0]].error)

    def awaited(self) -> list[Process]:
        """Return the members whose report is missing. Any thread may call it."""
        if (disputed := self._disputed) is None:
            return []
        reports = self._reports.get(disputed.entry[0], {})
        return [peer.process for key, peer in self._link.peers.items() if key not in reports]

    def _may_decide(self, index: int, count: int) -> bool:
        """True if nobody is left to wait for. A member at which fewer writes have raised decides first."""
        reports, peers = self._reports.get(index, {}), self._link.peers
        unheard = peers.keys() - reports.keys()
        is_worth_waiting = unheard - self._silent or any(other < count for other in reports.values())
        if is_worth_waiting and not self._link.reached(self._reported_at + SILENT_S):
            return False
        self._silent = (self._silent & peers.keys()) | unheard
        return True

    def _send_verdict(self, index: int, raised: tuple[int, ...], error: Exception | None) -> None:
        if self._asker.is_free():
            args = {"index": index, "seen": self._seen, "raised": raised, "text": self._outcome(error)[:300]}
            self._asker.ask("verdict", args, lambda _: None)

    def _outcome(self, error: Exception | None) -> str:
        verb = "succeeded" if error is None else f"raised {one_line(type(error).__name__)}"
        return f"{verb} at {describe([self._link.group.me])}"

    def _divergence(self, cause: Exception | None, elsewhere: str) -> Diverged:
        diverged = Diverged(
            f"this copy of {self._link.group.name!r} has diverged: apply {self._outcome(cause)}, but "
            f"{one_line(elsewhere) or 'succeeded at another member'}. Run the same code at all members, then "
            "open a new replica"
        )
        diverged.__cause__ = cause
        return diverged
