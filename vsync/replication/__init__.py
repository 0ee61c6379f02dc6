"""Replicated state: the members of a group apply the same writes in the same order, so their copies stay equal.

``member`` is the protocol, without threads or a clock. It has a ``copy`` of the state, an ``outbox`` for its own
calls, and each ``transfer`` of a whole state. ``replica`` runs it in a thread, ``aio`` in a task. ``entries`` and
the two dictionaries are built on those. ``docs/design/replication.md`` has the reasons.
"""
