"""What a node does about failed nodes, except for switching them off (``fencing``).

The lowest full member lets ``lock_delay`` pass by its own clock, counted from when it learnt of the failure and
stretched for clock drift. Then it sends CLEARED. If a failure concerns no name, it does so at once. If that member
is gone, the next one counts from when *it* learnt of the failure, so the wait is at most twice as long.

Every node tells its applications what they have to recover from. It waits until the failed node is fenced, if that
is wanted, and cannot hold leases any more. Otherwise an application could replay what is still being written.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from dlm.node.failures.goodbye_wait import GoodbyeWait
from dlm.node.locks.replies import Replies
from dlm.table import bodies
from dlm.table.copies.lease import stretched
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import FailureEvent, FailureStarted
from dlm.table.failures import Failure
from dlm.table.lockspace_options import DELAY, FENCING, RECOVERY, words
from dlm.table.messages import Kind


class Asked(NamedTuple):
    """A client waits until all know that an application has recovered from these failures."""

    session: int
    rid: int
    failures: tuple[tuple[str, int, int, int], ...]


class FailureRecovery:
    """What one node does about failures."""

    def __init__(self, replica: Replica, replies: Replies, goodbye_wait: GoodbyeWait) -> None:
        self._replica = replica
        self._replies = replies
        self._goodbye_wait = goodbye_wait
        self._leads = False  #: the lowest full member of the primary view
        self._said: dict[tuple[str, int, int, int], int] = {}  #: in this view: of which failure, what
        self._asked: list[Asked] = []
        #: Who wants to hear of recoveries: by session and lockspace, what it has heard of.
        self._watches: dict[int, dict[str, set[tuple[str, int, int, int]]]] = {}
        replica.schedule.add(Stage.LOCKS, replica, "table.failures.all", self.next_deadline)  # see LockNode.retry

    # -- what the service tells

    def entered(self, leads: bool) -> None:
        """A primary view; ``leads``: this node is its lowest full member."""
        self._leads = leads
        self._said.clear()

    def left(self) -> None:
        """No primary view."""
        self.entered(False)

    def start_over(self) -> None:
        """What was asked for may not have been heard of."""
        for asked in self._asked:
            text = "this node dropped out of the cluster before it could reply: check what still needs recovery"
            self._replica.host.refuse(asked.session, asked.rid, "lost", text)
        self._asked.clear()
        self.left()

    def close(self, session: int) -> None:
        """A client has gone."""
        self._watches.pop(session, None)
        self._asked = [asked for asked in self._asked if asked.session != session]

    def outcome(self, effect: FailureEvent) -> bool:
        """A failure, or the end of what one needs. True if replies that waited for it may be given."""
        host = self._replica.host
        if isinstance(effect, FailureStarted):
            for each in effect.failures:
                host.event("dlm.failed", target=each.node, space=each.space, needs=words(each.needs))
            return False
        host.event("dlm.cleared", target=effect.node, space=effect.space, what=words(effect.bits), by=effect.who)
        self._answer()
        return True

    def run(self, now: int) -> None:
        """A token, or time has passed: say what can be said."""
        replica = self._replica
        if not replica.table.failures or not replica.may_reply:
            return
        for failure in list(replica.table.failures.all) if self._leads else ():
            if not failure.affects_any and not replica.table.failures_incomplete:
                self._clear(failure, failure.needs & ~self._needed_before(failure), "no name is concerned")
            if failure.needs & DELAY and now >= self.due(failure):
                self._clear(failure, DELAY, "lock_delay")
        self._goodbye_wait.run(now)
        self._tell_watchers()

    def _needed_before(self, failure: Failure) -> int:
        """What earlier failures of the same node still need for their names. CLEARED would end that, too."""
        needs = 0
        for each in self._replica.table.failures.all:
            same = each.node == failure.node and each.space == failure.space
            if same and each.position < failure.position and each.affects_any:
                needs |= each.needs
        return needs

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        failures = self._replica.table.failures.all if self._leads else ()
        waiting = [each for each in failures if each.needs & DELAY & ~self._said.get(each.name, 0)]
        return min(map(self.due, waiting), default=None)

    # -- lock_delay

    def due(self, failure: Failure) -> int:
        """When its ``lock_delay`` is over, by this node's clock."""
        space = self._replica.table.spaces.get(failure.space)
        return failure.since + stretched(0 if space is None else space.options.lock_delay_ms * 1000)

    def _clear(self, failure: Failure, bits: int, who: str) -> None:
        said = self._said.get(failure.name, 0)
        if bits & ~said:
            self._said[failure.name] = said | bits
            space, node, incarnation, position = failure.name
            cleared = bodies.ClearedUpTo(node, incarnation, space, bits & ~said, who, position)
            self._replica.send(Kind.CLEARED, cleared)

    # -- recovery by an application

    def recoveries(self, space: str) -> list[Failure]:
        """What applications have to recover from, in one lockspace."""
        every = self._replica.table.failures.all
        return [each for each in every if each.space == space and each.needs & RECOVERY and each.affects_any]

    def ready(self, failure: Failure) -> bool:
        """True if the failed node cannot use its locks any more, and no goodbye can withdraw the failure."""
        replica = self._replica
        if self._goodbye_wait.covers(failure):
            return False
        return replica.open and not failure.needs & FENCING and replica.now >= replica.lease.grace_until

    def row(self, failure: Failure) -> dict[str, Any]:
        """A recovery, for clients."""
        space, node, incarnation, position = failure.name
        row = {"space": space, "node": node, "incarnation": incarnation, "position": position}
        return {**row, "names": None if failure.affects_all else len(failure.keys), "ready": self.ready(failure)}

    def watch(self, session: int, space: str) -> None:
        """The session is told of recoveries in this lockspace from now on, and of those that are due now."""
        self._watches.setdefault(session, {}).setdefault(space, set())
        self._tell_watchers()

    def _tell_watchers(self) -> None:
        for session, spaces in sorted(self._watches.items()):
            for space, heard in sorted(spaces.items()):
                for failure in self.recoveries(space):
                    if failure.name not in heard and self.ready(failure):
                        heard.add(failure.name)
                        self._replica.host.push(session, "dlm", "recover", self.row(failure))

    def recovered(self, session: int, rid: int, failures: list[Failure], who: str) -> None:
        """An application has recovered from these; the client hears so when all members know."""
        for space, node, incarnation, position in (failure.name for failure in failures):
            self._replica.send(Kind.CLEARED, bodies.ClearedUpTo(node, incarnation, space, RECOVERY, who, position))
        self._asked.append(Asked(session, rid, tuple(failure.name for failure in failures)))

    def _answer(self) -> None:
        left = {each.name for each in self._replica.table.failures.all if each.needs & RECOVERY}
        asked, self._asked = self._asked, []
        for each in asked:
            if left.isdisjoint(each.failures):
                self._replies.confirmations.reply_when_stable(each.session, each.rid, {})
            else:
                self._asked.append(each)
