"""Seeds for the facts that outlast a crash of all nodes: counters, job records, groups and lockspaces.

``plan`` draws a seed, ``episodes`` plays its faults, and ``calls`` are those of its programs, with the real client.
``histories`` judges what they were told. Most faults are those of ``tests.lab.ring.disks``.
"""
