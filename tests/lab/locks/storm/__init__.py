"""Storms: tests of a real cluster, with faults in its nodes, clients and network.

``python -m tests.lab.locks.storm --nodes 5 --seconds 120 --seed 7``. Reading order: ``registers``, ``client`` (a
process that locks, converts and writes to registers which its locks protect), ``faults``, ``run`` (all together).
The histories of the clients are judged by ``tests.lab.locks.linear`` and ``tests.lab.locks.register``.
"""
