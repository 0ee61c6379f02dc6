"""Lockspace ``default`` follows the cluster's setting ``locks.answer``, unless the file gives it an answer.

The table never reads the setting. A change reaches it as the ordered message of ``dlm space set``, so all members
apply it at the same position, and the rules for changing options protect the locks that exist.
"""

from __future__ import annotations

from collections.abc import Iterator

from dlm.node.jobs import PacedJobs
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.lockspaces.access import TICKETS_PATIENCE_US, LockspaceAccess
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import LockspaceEvent, LockspaceReply
from dlm.table.lockspace_messages import TICKETS, VOID
from dlm.table.lockspace_options import PLAIN, Configured, Options, given
from dlm.table.lockspaces import DEFAULT
from dlm.table.messages import Kind, prefix_of
from vsync.quorum.counted_node_list import node_list_of
from vsync.types.views import View


class DefaultAnswer:
    """Notices changes of the setting at one node."""

    def __init__(
        self, replica: Replica, configured: Configured, lockspaces: LockspaceAccess, parked: ParkedLocks,
        jobs: PacedJobs,
    ) -> None:  # fmt: skip
        self._lockspaces = lockspaces
        self._repeat_until = 0  #: while tickets are in the way of the file's options
        self._replica, self._configured = replica, configured
        self._parked, self._jobs = parked, jobs
        self._answer = replica.host.config.answer  #: as of the last primary view, or of the start

    @property
    def options(self) -> Options:
        """What this node proposes for ``default`` if the table begins without stored facts."""
        return self._configured.options(DEFAULT.name, self._answer)

    def entered(self, view: View, *, is_restored: bool = False) -> None:
        """The table is in this primary view.

        A node that gets the table from others stays silent: an operator may have set the option since the change.
        ``is_restored``: this node leads those that have loaded a saved table. Operators rely on the file's options
        taking effect whenever the whole cluster starts, so it sets them.
        """
        self._follow_setting(view)
        for name in self._configured.names if is_restored else ():
            space = self._replica.table.spaces.get(name)
            if space is not None and space.options.changed(self._configured.changes(name)) != space.options:
                self._repeat_until = self._replica.now + TICKETS_PATIENCE_US
                self._jobs.start(self._set_options(name))

    def outcome(self, effect: LockspaceEvent) -> None:
        """Set the options again if tickets were in the way, or a view made the message void while nodes start."""
        if effect == LockspaceReply(self._replica.me, 0, 0, effect.space, VOID):
            self._jobs.start(self._set_options(effect.space))
        is_delayed = effect == LockspaceReply(self._replica.me, 0, 0, effect.space, TICKETS)
        if is_delayed and self._replica.now < self._repeat_until:
            self._lockspaces.repeat_later(TICKETS, lambda: self._jobs.start(self._set_options(effect.space)))

    def _set_options(self, name: str) -> Iterator[int]:
        """A job: overdue locks must not keep the lockspace from getting ``fencing`` or ``recovery``."""
        replica, changes = self._replica, self._configured.changes(name)
        if not PLAIN.changed(changes).keeps:
            yield from self._parked.expire_lockspace(prefix_of(name))
        replica.send(Kind.SPACE_SET_IN_VIEW, (name, 0, 0, changes, *replica.table.ring))

    def _follow_setting(self, view: View) -> None:
        node_list = node_list_of(view.entries)
        if node_list is None or node_list.settings is None:
            return
        before = self.options
        self._answer = node_list.settings.answer
        if self._replica.complete and self.options != before:
            self._replica.send(Kind.SPACE_SET, (DEFAULT.name, 0, 0, given({"answer": self._answer})))
