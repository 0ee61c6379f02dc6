"""Replicated state: the members of a group apply the same writes in the same order, so their copies stay equal.

``member`` is the protocol, without threads or a clock. Its parts share a ``link`` to the group and its ``peers``:

* ``copy`` decides which writes count, ``applier`` applies them, and ``writers`` keeps their results.
  ``verdicts`` records which of them have raised.
* ``outbox`` has the member's own calls, and ``versions`` refuses those that another member is too old for.
* ``recovery`` finds the copy that continues, ``transfer`` sends it to the others, and ``handover`` ends a member.

``replica`` runs a member in a thread, ``aio`` in a task. ``entries`` and the two dictionaries are built on those.
``docs/design/replication.md`` has the reasons.
"""
