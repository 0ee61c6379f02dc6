"""Interrupts that strike exactly when a write has succeeded, before its caller has seen the result."""

import contextlib
import ctypes
import errno
import fcntl
import functools
import os
import signal
import threading


class JobTimeout(OSError):
    """Looks like an error of a system call, although it is created without arguments."""

    def __init__(self):
        super().__init__(errno.ETIMEDOUT, "the job has taken too long")


@contextlib.contextmanager
def on_arrival(receiver, handler):
    """The kernel sends SIGIO while it delivers bytes to ``receiver``, so the signal precedes the write's return."""
    flags, previous = fcntl.fcntl(receiver, fcntl.F_GETFL), signal.signal(signal.SIGIO, handler)
    fcntl.fcntl(receiver, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(receiver, fcntl.F_SETFL, flags | os.O_ASYNC)
    try:
        yield
    finally:
        fcntl.fcntl(receiver, fcntl.F_SETFL, flags)
        signal.signal(signal.SIGIO, previous)


def asynchronous(error):
    """Return a handler that raises ``error`` as another thread would. It has no frame of its own."""
    prototype = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_ulong, ctypes.py_object, ctypes.c_int, ctypes.py_object)
    set_exception = prototype(("PyThreadState_SetAsyncExc", ctypes.pythonapi))
    return functools.partial(set_exception, threading.get_ident(), error)
