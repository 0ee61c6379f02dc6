"""A cluster that forms, grows and shrinks without an operator. ``docs/design/autopilot.md`` gives the reasons.

``greetings``, ``seeker`` and ``rules`` decide without any I/O, so the simulator runs them as they are. ``duties``
carries out the decisions of a member, and ``vsync.cluster.seeds`` those of a host that is looking for its cluster.
"""
