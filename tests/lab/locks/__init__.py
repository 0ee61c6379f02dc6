"""Tests of the lock manager: in the simulator of ``tests.lab.ring``, and on real clusters (``storm``).

``python -m tests.sim locks --seed 7`` is one simulated run. Reading order: ``simulated_clients``,
``client_requests``, ``random_clients``, ``rules``, ``workload`` (the plug-in that brings them into the simulator).
``programs`` runs the real client there.
"""
