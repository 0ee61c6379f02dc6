"""Seeds for replicated states, with the real core and the real library.

``plan`` draws a seed, and ``episodes`` plays its faults, most of which are those of ``tests.lab.ring.disks``. Each
``program`` has a ``copy`` of one state, and tells the ``ledger`` what it sees. ``world`` starts their calls.
``hoard`` fills the disks, and ``backups`` runs an operator's commands in a ``terminal``.
"""
