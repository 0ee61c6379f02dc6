"""Every use of CPython's internals: why it is needed, and what happens if it stops working.

Read this file when a new Python is released. Builtins are exported under another name instead of being wrapped,
because a wrapper would add a call to each lock, and a point at which a signal handler can raise.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["LOOKUP_HELPERS", "from_c", "has_tls_state", "loop_or_none", "sha256"]

# Why: since Python 3.15, the exit stacks look ``__exit__`` up through these functions, as ``with`` does.
# If it breaks: an exit stack no longer knows its own entry into a shared lock object, and releases by caller, like
# a direct call of ``__exit__``. A stack that is dropped without being closed ends its transaction.
LOOKUP_HELPERS = frozenset({"_descriptor_get", "_lookup_special"} if sys.version_info >= (3, 15) else ())

# Why: asyncio code asks on each request whether it runs in its own event loop. The public function raises if no
# loop is running. The name is resolved when a module imports it, because threaded programs never load asyncio.
# If it breaks: the first use of an asyncio class fails with ``ImportError``.
if TYPE_CHECKING:
    from asyncio import _get_running_loop as loop_or_none
else:

    def __getattr__(name):
        if name != "loop_or_none":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("asyncio")._get_running_loop


def from_c(error: BaseException) -> bool:
    """True if a builtin that the catching function called has raised ``error``, and not a signal handler.

    Why: both can raise the same type. Only the handler leaves a frame in the traceback.
    If it breaks: an error that the library would handle, such as that of a closed socket, reaches the program.
    """
    return error.__traceback__ is not None and error.__traceback__.tb_next is None


def has_tls_state(sock: object) -> bool:
    """False while ``wrap_socket`` is still creating this ``SSLSocket``.

    Why: some versions of Python leak the socket if the connection is reset at that time.
    If it breaks: every TLS socket is closed as soon as it reads a reset, before its owner has unregistered it.
    """
    return getattr(sock, "_sslobj", None) is not None


# Why: ``hashlib`` loads OpenSSL, which slows the start of a client that only hashes a few short values.
# If it breaks: ``hashlib`` computes the same digests.
if TYPE_CHECKING:
    from hashlib import sha256
else:
    try:
        from _sha2 import sha256  # since Python 3.12
    except ImportError:
        try:
            from _sha256 import sha256
        except ImportError:
            from hashlib import sha256
