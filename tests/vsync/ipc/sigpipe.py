"""Notices a SIGPIPE that would have killed a program with the default action."""

import contextlib
import signal
import socket


@contextlib.contextmanager
def no_sigpipe():
    """Fail if any thread gets the signal. Like the default action, a handler differs from Python's ``SIG_IGN``."""
    signals = []
    previous = signal.signal(signal.SIGPIPE, lambda *_: signals.append("SIGPIPE"))
    try:
        yield
    finally:
        mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPIPE])  # this also runs pending handlers
        signal.signal(signal.SIGPIPE, previous)
    assert not signals, "SIGPIPE was raised"
    assert signal.SIGPIPE not in mask, "the signal was left blocked"


def refuse_writes(peer):
    """Make each write to this Unix socket fail with EPIPE. Unlike after ``close``, a poll does not foresee that."""
    socket.socket.shutdown(peer, socket.SHUT_RD)  # that of ``ssl`` would switch to plain text
