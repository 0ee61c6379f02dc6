"""What the pytest plugin, ``vsync demo`` and ``vsync record replay`` need.

``local_cluster`` starts real daemons. ``virtual_node`` runs a production core under a virtual clock.
``replay`` runs a flight recording again. The project's own simulators, in ``tests/lab``, build on all three.
"""
