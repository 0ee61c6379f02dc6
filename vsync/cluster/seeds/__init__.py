"""A node that finds its cluster through seeds: for ``vsync up``, and for ``vsync.Node(seeds=...)``.

``vsync.cluster.management.autopilot.seeker`` makes the decisions. This package has the files, the calls and the
thread. The search and the supervisor reach their surroundings through ``environment``, so the simulator runs them
too.
"""
