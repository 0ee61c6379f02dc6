"""Keeps the log and the checkpoints of each replicated state on a quorum of disks. Programs are only caches.

It is the second user of ``vsync.store``, with a file and a thread of its own, so that locks and job records never
wait for a large state. The nodes do not look into writes or checkpoints.

* ``catalog`` is what all nodes derive from the ordered ``messages``. It is small, and names the *blocks* that have
  the bulk of the data. After a loss, ``extents`` compares the copies of a state.
* ``log`` runs it in a view, and says what is confirmed. ``start`` decides which copy continues, ``own_copy`` stores
  it, and ``reads`` finds the newest confirmed position without the ring.
* ``catch_up`` brings the catalog of a node up to date, in ``excerpts``. ``transfer`` carries those and the blocks.
* ``service`` takes the requests of programs, and ``followers`` sends them the entries. ``quotas`` refuses what does
  not fit, by the ``limits`` and each user's ``usage``. ``former_states`` marks the names whose states are still in
  the snapshot files of an earlier release.

Invariant: nothing that a program is told depends on a change that is not confirmed.
"""

from vsync.services.states.service import StateService

__all__ = ["StateService"]
