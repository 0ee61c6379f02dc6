"""Replicated state. The nodes store each state's log (``vsync.services.states``), and a member is a cache of it.

``member`` has no thread and no clock. It decides how a state begins, perhaps from a snapshot file
(``importing``), and reads the checkpoint and the log. Its parts share a ``link`` to the node: ``applier`` applies
the writes and compares their outcomes, ``own_calls`` has the member's own calls, and ``upload`` sends a checkpoint.

``driver`` runs a member: for ``replica`` in a thread, and for ``aio`` in a task. ``admin`` lists, exports,
imports and deletes states.

A dictionary is a replica whose state is ``entries``, with its ``values``, ``writes``, ``key_index``, ``claims`` and
``subscriptions``. Its calls are in ``base_dictionary`` and ``watches``, once for ``dictionary`` and
``async_dictionary``.
"""
