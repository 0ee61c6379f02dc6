"""Opens replicated dictionaries at a lock client's node.

Each dictionary has a session of its own. A session can join a group only once, and the replies for locks must not
wait behind a large state.
"""

from __future__ import annotations

from typing import Any

from dlm.client.session.lock_client import LockClient
from dlm.errors import NotConnected
from vsync.helpers.late_import import late_import
from vsync.ipc.channel import CLOSED_BY_PROGRAM

#: For threads and for asyncio. They are imported at the first use, so that other programs start no slower.
THREADS = ("vsync.client.client", "ThreadConnection"), ("dlm.client.dictionary", "ReplicatedDict")
ASYNCIO = ("vsync.client.aio", "LoopConnection"), ("dlm.client.aio.dictionary", "AsyncReplicatedDict")


def new_dictionary(
    classes: tuple[tuple[str, str], ...],
    client: LockClient[Any],
    name: str,
    on_change: object,
    permissions: int | None,
) -> Any:
    """Return a dictionary that waits, reconnects and raises like the client."""
    locks = client._connection
    new_connection, kind = (getattr(late_import(module), key) for module, key in classes)
    target, session = locks.target, locks.session
    if target is None and session is not None and not session.closed:  # $VSYNC_URL may have changed since
        target = getattr(session.channel, "dialed_url", None)
    own = new_connection(target, locks.name, locks.reconnect)
    own.not_connected, own.forked_process, own.patience = locks.not_connected, locks.forked_process, locks.patience
    locks.dictionaries[own] = client._loan  # first: either ``close`` finds it, or this finds the client closed
    if locks.closed:
        raise NotConnected(CLOSED_BY_PROGRAM)
    dictionary = kind(own, name, on_change=on_change, permissions=permissions)
    if on_change is None:  # with a callback, a dictionary is useful without any reference to it
        replica = dictionary._replica
        own.when_dropped(dictionary, lambda _: replica._close_when_finished())
    return dictionary
