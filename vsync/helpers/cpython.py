"""Every use of CPython's internals: why it is needed, and what happens if it stops working.

Read this file when a new Python is released. Builtins are exported under another name instead of being wrapped,
because a wrapper would add a call to each lock, and a point at which a signal handler can raise.

Frames and code objects have documented attributes, so the files that read them keep that logic. They are listed at
``get_frame``. ``tests/repo/test_cpython_internals.py`` checks the list, and allows private names only here.
"""

from __future__ import annotations

import _thread
import contextlib
import gc
import sys
import threading
from collections.abc import Callable, Sized
from contextvars import Context
from importlib import import_module
from types import BuiltinFunctionType, CodeType, FrameType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from argparse import Action, ArgumentParser
    from ssl import SSLContext

__all__ = [
    "LOOKUP_HELPERS", "LOOP_GETTER", "THREAD_CONTEXT", "GeneratorManager", "NativeRLock", "actions_of",
    "call_after_joining_threads", "forget_raw_thread", "from_c", "get_frame", "has_gil", "has_tls_state",
    "loop_or_none", "plain_signal", "referenced_context", "running_code", "sha256", "starting_threads",
    "tls_write_of", "without_truststore", "work_item_of",
]  # fmt: skip

# Why: only the stack tells which statement, generator or job is calling. ``inspect.currentframe`` costs a call.
# If it breaks: importing the client fails. If frames, code objects or reference counts only behave differently:
#
# - dlm/client/session/with_blocks.py and dlm/client/aio/lock.py pair ``__exit__`` with the ``__enter__`` of the
#   same frame. Otherwise they release by caller, and a signal handler that raises at the start of ``__exit__``
#   leaves the lock held. In dlm/client/session/transaction.py, it leaves the transaction open.
# - dlm/client/session/owners/surroundings.py and dlm/recipes/lock_object.py find the generator, job or task that
#   owns a lock. Otherwise reentrant locks and releases confuse callers in one process, and warnings name the wrong
#   line.
# - dlm/recipes/deferred_bodies.py finds a body that would run after its lock is released, which
#   dlm/recipes/synchronized.py and dlm/recipes/once.py report. Otherwise that mistake goes unnoticed.
# - dlm/client/session/callbacks.py counts a callback's parameters cheaply. Otherwise it uses ``inspect.signature``.
# - vsync/replicas/driver/succession.py recognizes a callback that was made again from the same code. Otherwise it
#   counts as a different callback.
# - vsync/ipc/remote/shared_tls.py recognizes its own write; see ``running_code``.
get_frame = sys._getframe

# Why: since Python 3.15, the exit stacks look ``__exit__`` up through these functions, as ``with`` does.
# If it breaks: an exit stack no longer knows its own entry into a shared lock object, and releases by caller, like
# a direct call of ``__exit__``. A stack that is dropped without being closed ends its transaction.
LOOKUP_HELPERS = frozenset({"_descriptor_get", "_lookup_special"} if sys.version_info >= (3, 15) else ())

# Why: it identifies the result of a ``contextmanager`` function, whose attribute ``gen`` is the unfinished body.
# If it breaks: importing the client fails.
GeneratorManager = contextlib._GeneratorContextManagerBase

# Why: cached locks need a memory barrier. Python has none, but a mutex that is written in C contains one.
# If it breaks: a mutex in Python turns the cache off. One in C without a barrier would not be noticed, and a client
# could use a cached lock while its node takes it back. Check ``MappedMemory.write_then_read`` for each new Python.
NativeRLock = _thread.RLock

# Why: since Python 3.14, a ``Thread`` enters its initial context itself, and has it in this attribute.
# If it breaks: that context counts as one that the program has entered, such as that of a pool's job.
THREAD_CONTEXT = "_context"

# Why: a blocking call finds its event loop through this function of ``asyncio``, if that is imported at all.
# If it breaks: the tasks of one thread count as one caller, and leave a transaction when its block ends.
LOOP_GETTER = "_get_running_loop"

# Why: asyncio code asks on each request whether it runs in its own event loop. The public function raises if no
# loop is running. The name is resolved when a module imports it, because threaded programs never load asyncio.
# If it breaks: the first use of an asyncio class fails with ``ImportError``.
if TYPE_CHECKING:
    from asyncio import _get_running_loop as loop_or_none
else:

    def __getattr__(name):
        if name != "loop_or_none":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("asyncio"), LOOP_GETTER)


def referenced_context(referrer: object) -> Context | None:
    """Return the context in which a token was created, or from which a context was entered.

    Why: locks belong to contexts, but no function returns the current one. The garbage collector knows it.
    If it breaks: nothing is found, which makes callers wait for each other.
    """
    found = [each for each in gc.get_referents(referrer) if isinstance(each, Context)]
    return found[0] if found else None


def has_gil() -> bool:
    """False if threads run in parallel.

    Why: handles rely on statements that the GIL makes atomic (``docs/design/handles.md``).
    If it breaks: a program without the GIL is not refused.
    """
    return getattr(sys, "_is_gil_enabled", lambda: True)()


def call_after_joining_threads(function: Callable[[], object]) -> bool:
    """Wrap ``threading._shutdown``, so that it finally calls ``function``. Return false if that is impossible.

    Why: in older Pythons, a child of ``multiprocessing`` has no hook between joining its threads and ``os._exit``.
    If it breaks: locks are no longer kept once the child's target has returned. If the wrapper is never called, the
    last releases may be lost, and those locks stay blocked for their keep time.
    """
    if (join_threads := getattr(threading, "_shutdown", None)) is None:
        return False

    def join_threads_and_call() -> None:
        join_threads()
        function()

    vars(threading)["_shutdown"] = join_threads_and_call
    return True


def starting_threads() -> Sized:
    """Return a live collection of the threads that have been started, but are not running yet.

    Why: up to Python 3.11.5, and in 3.12.0, they can crash an exiting process. ``thread_start`` waits for them.
    If it breaks: nothing happens, because later versions do not need it.
    """
    return getattr(threading, "_limbo", ())


def forget_raw_thread() -> None:
    """Remove the entry that ``threading.current_thread`` has made for the calling thread of ``_thread``, if any.

    Why: logging and ``Thread.join`` make one, and before Python 3.13 it stays listed after its thread has exited.
    If it breaks: ``threading.enumerate`` shows such threads until others reuse their identifiers.
    """
    listed, ident = getattr(threading, "_active", {}), threading.get_ident()
    if isinstance(listed.get(ident), getattr(threading, "_DummyThread", ())):
        listed.pop(ident, None)


def actions_of(parser: ArgumentParser) -> list[Action]:
    """Return the arguments that a parser accepts.

    Why: manual pages and shell completions are generated from the parsers, which have no public list.
    If it breaks: generating them fails. The commands still work.
    """
    return parser._actions


def from_c(error: BaseException) -> bool:
    """True if a builtin that the catching function called has raised ``error``, and not an interrupt.

    Why: both can raise the same type. A signal handler leaves a frame in the traceback. Another thread leaves none,
    but ``PyThreadState_SetAsyncExc`` takes only a class, so its exception has no arguments or a type of its own.
    If it breaks: an error that the library would handle, such as that of a closed socket, reaches the program.
    """
    has_no_frame = error.__traceback__ is not None and error.__traceback__.tb_next is None
    return has_no_frame and bool(error.args) and type(error).__module__ in ("builtins", "ssl")


def has_tls_state(sock: object) -> bool:
    """False while ``wrap_socket`` is still creating this ``SSLSocket``.

    Why: some versions of Python leak the socket if the connection is reset at that time.
    If it breaks: every TLS socket is closed as soon as it reads a reset, before its owner has unregistered it.
    """
    return getattr(sock, "_sslobj", None) is not None


def without_truststore(context: SSLContext) -> SSLContext:
    """Return Python's own context, if the package ``truststore`` has replaced ``ssl.SSLContext`` with its wrapper.

    Why: the wrapper ignores settings such as ``sslsocket_class`` and ``sni_callback``, and trusts the system's
    authorities. Python's class cannot be used directly, because its setters recurse while it is replaced.
    If it breaks: with ``truststore`` or ``pip-system-certs``, hosts found no cluster, and nodes drop sessions.
    """
    return getattr(context, "_ctx", context)


# Before adding a version, let tests/pythons run test_shared_tls.py on it.
_TLS_WRITE_VERSIONS = (3, 11), (3, 12), (3, 13), (3, 14), (3, 15)


def tls_write_of(sock: object) -> Callable[[memoryview], int] | None:
    """Return the builtin behind ``SSLSocket.send``. It holds its buffer, and runs signal handlers only at its end.

    Why: ``vsync.ipc.remote.shared_tls`` must know which Python function is running while OpenSSL writes.
    If it breaks: two threads could be in OpenSSL together, because neither behaviour is documented. So this returns
    ``None`` on an untested version, as it does without the GIL, and a thread sends all remote requests.
    """
    write = getattr(getattr(sock, "_sslobj", None), "write", None)
    is_tested = sys.implementation.name == "cpython" and sys.version_info[:2] in _TLS_WRITE_VERSIONS
    is_usable = is_tested and isinstance(write, BuiltinFunctionType) and has_gil()
    return write if is_usable and hasattr(sys, "_current_frames") else None


def running_code(thread: int) -> CodeType | None:
    """Return the code of the innermost Python function of another thread, or ``None`` if that is unknown.

    Why: nothing else shows that a signal handler has interrupted a write of ``tls_write_of``.
    If it breaks: a remote session does not renew its lease until such a handler returns.
    """
    # In 3.11, a collection during this call can deadlock the interpreter (gh-106883).
    pauses_collector = sys.version_info < (3, 12) and gc.isenabled()
    if pauses_collector:
        gc.disable()
    try:
        frame = sys._current_frames().get(thread)
    finally:
        if pauses_collector:
            gc.enable()
    return None if frame is None else frame.f_code


# Why: each TLS write asks whether SIGPIPE is ignored. ``signal`` has the same functions, but converts their results
# to enums, which takes several times as long as the calls, and slows the start of a client.
# If it breaks: importing the client fails.
if TYPE_CHECKING:
    import signal as plain_signal
else:
    import _signal as plain_signal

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


# Why: the jobs in a thread of ``ThreadPoolExecutor`` share a context, and a frame has no weak references. Only the
# pool's own object for a job tells one from the next without keeping its variables alive.
# If it breaks: a second ``release()`` in one job can free the lock of another caller.
def work_item_of(job: FrameType) -> object:
    """Return the object for which ``ThreadPoolExecutor`` has called this frame, or ``None``."""
    frame = job.f_back
    while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
        frame = frame.f_back
    names = {} if frame is None else frame.f_locals
    # Before Python 3.13, the frame keeps this copy of its variables. After an exception, that would be a cycle.
    return names.pop("self", None) if type(names) is dict else names.get("self")
