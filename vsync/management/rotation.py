"""``vsync keys rotate``: the three steps of ``vsync.transport.key_change``, each a change of the key store.

The key store shows which step is next, so any member can finish a rotation that another one began.
"""

from __future__ import annotations

from dataclasses import replace

from vsync.errors import RequestFailed
from vsync.keystore.contents import KeyStore
from vsync.management.changes import Draft
from vsync.management.own_node import Standing
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.key_change import Keys

__all__ = ["Rotation"]


class Rotation:
    """One command. ``force``: go on without the absent nodes."""

    def __init__(self, force: bool) -> None:
        self.resumed = False  #: it has found another command's rotation under way
        self._force, self._new, self._begun = force, ClusterKey.generate(), False

    def next_draft(self, standing: Standing, store: KeyStore) -> Draft | None:
        """Return the next step, or ``None`` after the last one. Raises ``RequestFailed``."""
        keys = store.keys
        if not store.changes_key and (self._begun or keys.key == self._new):
            return None
        if standing.absent and not self._force:
            names = ", ".join(peer.name for peer in standing.absent)
            raise RequestFailed(
                "absent",
                f"the key is not changed while {names} cannot follow; start or remove what is absent and repeat "
                "the command, or shut it out with --force",
            )
        if not store.changes_key:
            # Whoever knew the former key may have made invitations.
            return Draft(replace(store, keys=Keys(keys.key, next_key=self._new), invitations=()))
        self._begun, self.resumed = True, self._new not in keys.accepted
        after = Keys(keys.next_key, previous_key=keys.key) if keys.next_key else Keys(keys.key)
        return Draft(replace(store, keys=after))
