"""Keeps the rows of a service on a quorum of disks. Pure; ``vsync.runtime.storage.store_file`` has the disk.

A service derives *rows* from the ordered messages, so all members have the same rows at the same *position* of a
primary view. Each node has a *copy*: the rows of one position, with the *stamp* (view, position).

Invariant: a change is *confirmed* when all members have received it, and members with a quorum of the votes have it
on disk under a stamp of the present view. The rows of every later view contain it, or a later change of it.

1. Each member writes the changed rows and the stamp in one transaction, and then reports the position. Changes that
   arrive meanwhile share the next transaction.
2. A quorum of reports confirms a position. Waiting for all members would let one bad disk stop everybody.
3. Only reports of the present view count. A change that was found on one disk is therefore stored again before
   anybody learns of it: otherwise a copy from another view could still replace it.
4. If the service has lost its state, the copy with the highest stamp continues, by view and then by position. That
   needs a quorum of copies, because each such quorum shares a node with every quorum of reports.
5. The service must not conclude more from a copy than that it has these rows. It says nothing about what else the
   lost state had, such as held locks.
6. Votes change only after a quorum has stored a stamp of the present view. A quorum shares a node only with the
   quorums of the previous node list, so no confirmed change may be left behind in an earlier one.

``copies`` has rule 4, ``lineage`` its exception after a loss, and ``store`` the other rules.
The service decides which replies wait. ``blocks`` has data that is too large to stay in memory.
"""
