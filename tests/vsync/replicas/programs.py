"""States of a program's own, and ways to hold a replica up."""

import contextlib
import threading

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync.replicas import admin


class Log:
    """A state in which a lost, doubled or reordered write shows."""

    def __init__(self, text=b""):
        self.text, self.loaded = text, []
        self.functions = {"apply": self.append, "save": lambda: self.text, "load": self.load}

    def append(self, data):
        if not data:
            raise ValueError("nothing to append")
        self.text += data
        return len(self.text)

    def load(self, state):
        self.text = state
        self.loaded.append(state)

    def open(self, node, name, **options):
        return vsync.Replica(node, name, **self.functions | options)


def stateless(node, name, kind=vsync.Replica, apply=len, **options):
    return kind(node, name, apply=apply, save=bytes, load=len, **options)


def calls_of(replica):
    return getattr(replica, "_replica", replica)._calls


def member_of(replica):
    return calls_of(replica).member


def listed(node, name):
    """Return the row of ``vsync states ls``, or ``None``."""
    with vsync.connect(node) as client:
        return next((row for row in admin.list_states(client, WAIT)[0] if row["name"] == name), None)


def wait_for_checkpoint(replica):
    until(lambda: not member_of(replica).is_uploading, "the checkpoint", WAIT)


@contextlib.contextmanager
def blocked(replica):
    """The replica's thread stalls at the end of a step, as it would in a callback."""
    calls, entered, released = calls_of(replica), threading.Event(), threading.Event()

    def block():
        entered.set()
        released.wait(WAIT)

    calls.stepped.listeners.add(block)
    calls.inbox._wake()
    try:
        assert entered.wait(WAIT)
        yield
    finally:
        calls.stepped.listeners.discard(block)
        released.set()
