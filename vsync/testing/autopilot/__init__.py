"""Hosts that found a cluster, join it and leave it, under a virtual clock. ``docs/testing.md`` describes it.

``host`` and ``member`` stand for the threads and sockets of ``vsync.runtime.seeds`` and ``vsync.management``. All
decisions come from ``vsync.management.autopilot``, and the nodes are real cores (``ring``). ``faults`` disturbs
the ``world``. ``founding_rules`` and ``member_rules`` judge each step, and ``outcome`` judges the end.

    python -m vsync.testing.autopilot --seeds 1..200
"""
