"""Clients are pickled as their arguments, so that tasks of Dask, joblib and process pools can use them.

A worker unpickles the client again for each task, and the garbage collector may leave such copies for a long time.
With a connection each, they would use up its descriptors. So the copies in one process share a connection if they
have the same arguments.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from dlm.client.session.loan import Loan
from dlm.client.session.lock_client import LockClient
from vsync.ipc.socket_channel import url_of

#: The attributes of ``Client`` and ``AsyncClient`` that belong to the connection. All others are pickled.
_OF_CONNECTION = ("_connection", "_connections", "_users", "_session", "_loan")

_first_copies: dict[tuple[object, ...], LockClient[Any]] = {}  #: each lends its connection to the later ones


def state_of(client: LockClient[Any], origin: dict[str, Any] | None) -> dict[str, Any]:
    """Return what is pickled. ``origin`` has the arguments that the connection does not know."""
    connection, kind = client._connection, type(client).__name__
    if origin is None or not connection.owns_channel:
        raise TypeError(
            f"cannot pickle a {kind} of an embedded node or an open channel, because other processes cannot reach "
            "it: run vsyncd, and create the client with its URL"
        )
    if connection.on_state or connection.observers.keys() - {None}:
        raise TypeError(
            f"cannot pickle a {kind} with on_state or on_report callbacks, because they would not be called for "
            "the other process: pass a second client without callbacks"
        )
    arguments = origin | {name: getattr(connection, name) for name in ("patience", "reconnect", "dropped", "keep")}
    own = {name: value for name, value in vars(client).items() if name not in _OF_CONNECTION}
    return own | {"_arguments": arguments}


def restore(client: LockClient[Any], state: dict[str, Any], kind: Callable[..., LockClient[Any]]) -> None:
    """Fill an unpickled client. ``kind`` is the library's class, because a subclass may take other arguments."""
    state = dict(state)
    if (arguments := state.pop("_arguments", None)) is not None:  # a subclass may have its own ``__getstate__``
        vars(client).update(vars(_first_copy(kind, arguments)))
        client._loan = Loan() if client._connection.reconnect else None
    vars(client).update(state)


def _first_copy(kind: Callable[..., LockClient[Any]], arguments: dict[str, Any]) -> LockClient[Any]:
    new = kind(**arguments)
    if not new._connection.reconnect:  # it has only one session, whose end would affect all later tasks
        return new
    key = kind, os.getpid(), url_of(arguments["url"]), repr(arguments)  # ``keep=True`` equals ``keep=1``
    return _first_copies.setdefault(key, new)
