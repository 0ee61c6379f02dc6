"""What a forked child closes first, because it belongs to the parent.

While any process has a socket or a lock open, others take the parent for alive, and no other process can have it.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from types import MethodType
from weakref import ref

#: Names by object. A ``WeakMethod`` prints a traceback if object and class end together, as at a program's end.
#: A ``WeakKeyDictionary`` runs Python code when an object ends, where the exception of a signal handler is lost.
_methods: dict[ref[object], list[str]] = {}


def call_in_child(function: Callable[[], None]) -> None:
    """Let every child that is forked from now on call ``function``. Windows cannot fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def close_in_child(method: Callable[[], None]) -> None:
    """Let every child that is forked from now on call ``method``, as long as its object exists."""
    assert isinstance(method, MethodType)
    _methods.setdefault(ref(method.__self__, _methods.pop), []).append(method.__name__)


def _forked() -> None:
    for reference, names in _methods.copy().items():
        if (owner := reference()) is not None:
            for name in names:
                getattr(owner, name)()


call_in_child(_forked)
