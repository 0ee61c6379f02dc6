"""Hosts that found a cluster, join it and leave it, under a virtual clock. ``docs/testing.md`` describes it.

A ``host`` runs the real supervisor and search, and its ``member`` the real management, over the simulated
``runtime`` and ``disk``. The nodes are real cores (``ring``). ``faults`` disturbs the ``world``. ``founding_rules``
and ``member_rules`` judge each step, and ``outcome`` judges the end.

    python -m tests.sim autopilot --seeds 1..200
"""
