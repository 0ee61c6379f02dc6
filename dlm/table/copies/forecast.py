"""Where this node's copy of the table will stand when its backlog is done.

Two things cannot wait for the backlog: the node's summary for the next ring, and its lease at a view. Both depend
only on who is a member and on how many messages count. That is quickly known, as it takes no look at a lock.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from dataclasses import dataclass, field, replace

from dlm.table.copies.backlog import Delivered, Installed
from dlm.table.copies.saved_table import saved_summaries
from dlm.table.copies.surviving_state import HeldMessage, decide_view, ended_members
from dlm.table.copies.table_copy import Replica
from dlm.table.members import Membership
from dlm.table.messages import Kind, Message
from vsync.types.views import NO_RING, Member, RingId, View


@dataclass(slots=True)
class Forecast:
    """A replica without its locks. The fields are those of ``Replica`` and its parts."""

    me: int
    ring: RingId
    applied: int
    members: dict[int, Membership]
    complete: bool
    lagging: bool
    admitted: RingId
    primary: View | None
    replayable_from: int
    #: Members that had said goodbye when the last view came.
    departed: frozenset[Member] = field(default=frozenset(), compare=False)

    @classmethod
    def of(cls, replica: Replica) -> Forecast:
        """Return where a replica stands now. It must not be in the middle of a view."""
        table = replica.table
        return cls(
            replica.me, table.ring, table.applied, table.members, replica.complete,
            replica.catch_up_receiver is not None, replica.outbox.ring, replica.primary,
            replica.replay_log.replayable_from,
        ).after(())  # fmt: skip

    def after(self, inputs: Iterable[Delivered | Installed]) -> Forecast:
        """Return a copy that has taken these messages and views."""
        later = replace(self, members={node: copy(member) for node, member in self.members.items()})
        for each in inputs:
            if isinstance(each, Installed):
                later.enter(each)
            else:
                later.count(each.origin, each.message)
        return later

    def count(self, origin: Member, message: Message) -> bool:
        """Take a message. True if ``Table.apply`` will apply it."""
        sender = self.members.get(origin.node)
        if sender is None or sender.said_goodbye or self.lagging:
            return False
        if (origin.incarnation, message.ring, message.serial) != (
            sender.incarnation,
            sender.ring,
            sender.serial + 1,
        ):
            return False
        sender.serial += 1
        sender.said_goodbye = message.kind == Kind.GOODBYE
        self.applied += 1
        return True

    def enter(self, installed: Installed) -> list[Message]:
        """Take a regular view. Return the messages that will be applied with it."""
        view = installed.view
        prefix, rest = installed.recovered(self.ring)
        if not view.primary:
            return self._replay(prefix)
        decision = decide_view(view)
        if self.me in decision.full:
            return self.carry(view, prefix + rest)
        self.departed, self.lagging = self._said_goodbye(), self.me in decision.lagging
        if not self.lagging:
            self._start_over(view, decision.is_complete(self.me))
            if self.me in decision.restored:
                self.applied += saved_summaries(view)[self.me].applied
        return []

    def carry(self, view: View, held: Iterable[HeldMessage]) -> list[Message]:
        """The copy continues in a primary view. Return those of the messages that count."""
        counted = self._replay(held)
        for node in ended_members(self.members.values(), view, decide_view(view).continuing):
            del self.members[node]
        self._begin_epoch(view)
        self.admitted = self.members[self.me].ring  # it changes if this node has said goodbye
        return counted

    def present(self) -> tuple[Member, ...]:
        """Return the members of the view that identifies the copy, without those that have said goodbye."""
        if not self.complete or self.primary is None:
            return ()
        gone = {member.node for member in self._said_goodbye()}
        return tuple(member for member in self.primary.members if member.node not in gone)

    def _replay(self, held: Iterable[HeldMessage]) -> list[Message]:
        self.lagging = False
        counted = [message for origin, message in held if self.count(origin, message)]
        self.departed = self._said_goodbye()
        return counted

    def _start_over(self, view: View, complete: bool) -> None:
        self.ring, self.applied, self.members, self.replayable_from = NO_RING, 0, {}, 0
        self.complete, self.admitted, self.primary = complete, view.id, view
        if complete:
            self._begin_epoch(view)

    def _begin_epoch(self, view: View) -> None:
        self.ring, self.primary, self.replayable_from = view.id, view, 0
        self.applied += 1
        for member in view.members:
            self.members.setdefault(member.node, Membership(member.node, member.incarnation, view.id))

    def _said_goodbye(self) -> frozenset[Member]:
        return frozenset(Member(each.node, each.incarnation) for each in self.members.values() if each.said_goodbye)
