"""Seeds for the dictionary: commits, guarded blocks and watches meet lost locks, moves and power cuts.

``member`` opens the real dictionary in a program with a real lock client, ``calls`` uses it, and ``history`` and
``guards`` judge the results. ``world`` starts the calls, and ``seeds`` plays the faults, most of which are those of
``tests.lab.ring.disks``.
"""
