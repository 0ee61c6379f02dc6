"""``vsync keys rotate``: the three steps of ``vsync.transport.key_change``, each a change of the key store.

The key store shows which step is next, so any member can finish a rotation that another one began. But a node
that has been removed since may have the key of that rotation. So a command ends only when a key of its own has been
in force, and no node that it was sent to has left the cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.key_change import Keys


class Rotation:
    """One command. ``force``: go on without the absent nodes.

    ``let_ring_recover`` is called once before each step but the first. Every step is a view change, and the second
    one also replaces all ``zmq`` connections. Without a pause, the stalls add up until a healthy node is excluded.
    """

    def __init__(self, force: bool, let_ring_recover: Callable[[], None] = lambda: None) -> None:
        self.resumed = False  #: it has found another command's rotation under way
        self._force, self._let_ring_recover = force, let_ring_recover
        self._recovered_with: Keys | None = None
        self._new = ClusterKey.generate()
        self._replaces: ClusterKey | None = None
        self._accepted = False  # by a key store that was in force
        self._sent_to: set[tuple[int, int]] = set()  # id and ``added_in`` of each node that may have the new key

    def next_draft(self, standing: Standing, store: KeyStore) -> Draft | None:
        """Return the next step, or ``None`` after the last one. Raises ``RequestFailed``."""
        keys = store.keys
        machines = set(zip(standing.node_list.nodes, standing.node_list.added, strict=True))
        if not self._sent_to <= machines:
            self._choose_key(None)
        self._sent_to |= machines
        self._accepted |= self._new in keys.accepted
        if self._accepted and not store.changes_key:
            return None
        if standing.absent and not self._force:
            names = ", ".join(peer.name for peer in standing.absent)
            raise RequestFailed(
                "absent",
                f"cannot rotate the key while nodes are absent ({names}); "
                "start or remove them and repeat the command, or use --force, which locks them out",
            )
        if not store.changes_key:
            if keys.key != self._replaces:  # other commands may have put this one's key in force and retired it
                self._choose_key(keys.key)
                self._sent_to = machines
            # Whoever knew the former key may have made invitations.
            return Draft(replace(store, keys=Keys(keys.key, next_key=self._new), invitations=()))
        self.resumed |= not self._accepted
        if keys != self._recovered_with:
            self._let_ring_recover()
            self._recovered_with = keys
        after = Keys(keys.next_key, previous_key=keys.key) if keys.next_key else Keys(keys.key)
        return Draft(replace(store, keys=after))

    def _choose_key(self, replaces: ClusterKey | None) -> None:
        self._new, self._replaces = ClusterKey.generate(), replaces
        self._accepted, self._sent_to = False, set()
