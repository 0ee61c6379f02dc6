"""Views and messages on their way to the lock table, which may be busy with an earlier event.

A view and the forced release of a lockspace can end locks, and other nodes do not wait for this one. So each has
two parts. What keeps holders safe is done when it comes, by the forecast. The rest waits in the backlog. Between
the two the table is *overtaken*: it goes on with earlier events, but no client hears what it decides.
"""

from __future__ import annotations

from functools import partial

from dlm.node.node import LockNode
from dlm.node.transitions import Transitions
from dlm.table.copies.backlog import Delivered, HeldBack, Installed
from dlm.table.copies.forecast import Forecast
from dlm.table.copies.lease import wait_for_remote
from dlm.table.copies.surviving_state import decide_view, summaries_of
from dlm.table.messages import Message, is_forced_release, released_space
from vsync.types.views import NO_RING, Member, View


class OrderedInputs:
    """The ordered sequence of one node."""

    def __init__(self, node: LockNode, transitions: Transitions) -> None:
        self._node = node
        self._transitions = transitions
        self._held: HeldBack = []  #: came while a view was being installed
        self._transitional = False

    def forecast(self) -> Forecast:
        """Return where the table will stand when all is applied that has come."""
        node = self._node
        base = node.after_view or Forecast.of(node.replica)
        return base.after(what for what, _ in node.replica.backlog.ordered)

    def hold_back(self, origin: Member, message: Message) -> None:
        """Keep a message until the next regular view says whether it counts."""
        self._held.append((self._transitional, origin, message))

    def message(self, delivered: Delivered) -> None:
        """A message has come while the table is busy."""
        node = self._node
        if not is_forced_release(delivered.message):
            node.replica.backlog.add_ordered(delivered, partial(node.ordered, *delivered))
            return
        self._overtake()
        if self.forecast().count(delivered.origin, delivered.message):
            node.lockspaces.revocation.give_up(released_space(delivered.message))
        node.replica.backlog.add_ordered(delivered, partial(self._release, delivered))

    def _overtake(self) -> None:
        self._node.overtaken += 1
        self._node.replica.set_installing(True)

    def _release(self, delivered: Delivered) -> None:
        self._node.ordered(*delivered)
        self._node.replica.backlog.then(self._released)

    def _released(self) -> None:
        self._node.overtaken -= 1
        self._node.resume_lease()
        self._node.replies_are_due()

    def view(self, view: View) -> None:
        """A transitional or regular view has come."""
        node, backlog = self._node, self._node.replica.backlog
        if not self._transitional:
            self._overtake()
        self._transitional = view.transitional
        if view.transitional:
            return
        backlog.ring_left()
        installed = Installed(node.last_view, view, self._held)
        node.last_view, self._held = view, []
        before = self.forecast()
        after = before.after(())
        counted = after.enter(installed)
        self._change_lease(installed, before, after.departed)
        node.full_stop.view(view)
        node.goodbye_wait.installed(view)
        node.kept.view(view)  # before the grants of this view
        backlog.add_ordered(installed, partial(self.enter, installed))
        if node.replica.installing:  # else the table has decided already
            for message in filter(is_forced_release, counted):
                node.lockspaces.revocation.give_up(released_space(message))
        node.replica.lease.renew(node.host, node.replica.now)  # not for the holders of these: others count already
        if backlog.busy and not node.replica.lease.running:
            node.fencing.frozen()
            node.replies.tell_suspended(True)

    def _change_lease(self, installed: Installed, before: Forecast, departed: frozenset[Member]) -> None:
        """Begin the grace period. The lease stops, unless it runs and this node's table goes on."""
        replica, (old, view, _) = self._node.replica, installed
        lease, now, decision = replica.lease, replica.now, decide_view(view)
        if old is not None and old.primary:
            is_new = view.primary and replica.me not in decision.continuing  # such a membership had no private name
            applied = before.applied if installed.follows(before.ring) and not is_new else 0
            lease.left_primary(old, view, departed, applied, now)
        if view.primary:
            lease.entered_primary(before.primary.id if before.primary else NO_RING, summaries_of(view), now)
        wait_for_remote(lease, view, decision, now)
        missed = view.primary and replica.me not in decision.full
        replica.former_holders.installed(view, decision.full if missed else frozenset(), now)
        lease.installed(view, lease.running and replica.me in decision.full, now)
        if view.primary and not view.quorum.chained:  # nodes that no member knows of may have just given leases
            lease.wait_for_all(lease.all_over(now), now, "the lock table began empty, and locks may still be held")
        replica.store.waits_for_copies = decision.facts.waits
        replica.keep.installed(view, decision, now)
        replica.provisional.installed(view, decision, now + replica.keep.empty_wait(now))

    def enter(self, installed: Installed) -> None:
        """The table has reached a regular view."""
        node = self._node
        node.overtaken -= 1
        node.after_view = Forecast.of(node.replica).after([installed])
        node.replica.end_transfers()
        (self._transitions.enter_primary if installed.view.primary else self._transitions.enter_frozen)(installed)
        node.replica.backlog.then(partial(self._entered, installed.view))

    def _entered(self, view: View) -> None:
        node = self._node
        node.after_view = None
        node.questions.entered(view)
        node.breaks.entered(view)
        if node.store.waits_for_copies:  # like a lost quorum, for the requests that must not wait
            node.lockspaces.frozen()
            node.reads.frozen()
            node.replica.backlog.start(node.operations.freeze())
        node.log_notices()
