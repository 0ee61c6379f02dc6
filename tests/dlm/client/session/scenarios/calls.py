"""The calls that threads may make on one client, and what must be true after them."""

import contextlib
import itertools
import os

import dlm
from dlm import Flag, Mode
from dlm.client.session.conversion import both
from dlm.client.session.held import Held, HeldAll
from tests.dlm.client.session.scenarios.hosts import LONG_S

CLASSES = (dlm.Client, Held, HeldAll, dlm.Lockspace)
CALLS = {}  #: by name
COVERED = set()  #: the public methods that they use

#: Public methods that are in no pair, by the reason.
LEFT_OUT = {
    "it only makes an object, whose locks go through acquire or acquire_all": """
        Client.barrier Client.counter Client.election Client.semaphore Client.synchronized Client.exclusive
        Client.shared Client.transaction Client.registry Client.shards""",
    "it asks the node by Client._call, as the call `ask` does, and touches no handle": """
        Client.contenders Client.failures Client.held_at Client.history Client.holders Client.ls Client.snapshot
        Client.spaces Client.waiting Client.why Client.create_space Client.set_space Client.recoveries
        Client.next_recovery Client.recovered Lockspace.blockers Lockspace.query""",
    "it locks by acquire, and its handle stays within the call": """
        Client.once_per Client.reset_once""",
    "it changes no lock": """
        Client.dictionary Client.fileno Client.on_report Client.on_state Client.open HeldAll.count HeldAll.index
        Lockspace.fileno""",
}

_numbers = itertools.count()


def call(methods):
    """Add a method of ``Stage`` to the calls; it uses these public methods."""

    def add(function):
        CALLS[function.__name__] = function
        COVERED.update(methods.split())
        return function

    return add


class Stage:
    """A client with a lock of each kind, in a lockspace of its own. ``other`` is a second client."""

    def __init__(self, host, other):
        self.space_name = f"pairs{next(_numbers)}"
        self.client = dlm.Client(host.address(), reconnect=False)
        self.view = self.client.space(self.space_name)
        self.other = other.space(self.space_name)
        self.space = dlm.Lockspace(self.view, poll=True)
        self.blocks = [self.space.lock(Mode.PR, "block"), self.space.lock(Mode.PR, "queued")]
        self.lkid, self.queued = (block.lkid for block in self.blocks)
        self.held = self.view.acquire("held", Mode.PW, cache=False)
        self.both = self.view.acquire_all("one", "two", max_hold=3600)
        self.used = self.view.acquire("used", cache=True)
        self.view.acquire("idle", cache=True).release()
        self.handles = [self.held, *self.both, self.used]
        self.in_the_way = self.other.acquire_all("held", "queued", mode=Mode.CR)
        self.blocks[1].wait(LONG_S)
        self.space.convert(self.queued, Mode.EX)

    def make(self, name):
        """Make a call. It may be refused, as the other thread may have ended what it needs."""
        with contextlib.suppress(dlm.DLMError):
            CALLS[name](self)

    def keep(self, *handles):
        self.handles += filter(None, handles)

    # -- the client

    @call("Client.acquire Client.try_lock")
    def acquire(self):
        self.keep(self.view.acquire("new", timeout=0, cache=False))
        self.keep(self.view.try_lock("tried"))

    @call("Client.acquire_all Client.try_all")
    def acquire_all(self):
        self.keep(*self.view.acquire_all("p", "q", timeout=0))
        self.keep(*self.view.try_all("r", "s") or ())

    @call("Client.lock Client.all")
    def enter(self):
        with self.view.lock("new", timeout=0), self.view.all("p", "q", timeout=0):
            pass

    @call("Client.acquire")
    def acquire_cached(self):
        self.view.acquire("idle", timeout=0, cache=True).release()
        self.keep(self.view.acquire("idle", timeout=0, cache=True))

    @call("Client.space")
    def open_view(self):
        self.keep(self.client.space(self.space_name).acquire("new", timeout=0))

    @call("Client.close")
    def close_view(self):
        self.view.close()

    @call("Client.close")
    def close(self):
        self.client.close()

    @call("Client.release_space Lockspace.release")
    def release_space(self):
        self.space.release(force=2)

    @call("Client.break_lock")
    def break_lock(self):
        self.view.break_lock("held", fence=self.held.fence)

    @call("Client.purge Lockspace.purge")
    def purge(self):
        self.space.purge(pid=os.getpid())

    @call("Client.show")
    def ask(self):
        self.view.show("idle")

    # -- handles

    @call("Held.release")
    def release(self):
        self.held.release()
        self.held._abandon()

    @call("Held.renew HeldAll.renew")
    def renew(self):
        self.both["one"].renew()
        self.both.renew()

    @call("Held.release")
    def release_cached(self):
        self.used.release()

    @call("HeldAll.release")
    def release_all(self):
        self.both.release(wait=True)
        self.both._abandon()

    @call("Held.convert")
    def convert(self):
        self.held.convert(Mode.EX, timeout=0, flags=Flag.ALTPR)

    @call("Held.convert")
    def convert_cached(self):
        self.used.convert(Mode.PR, timeout=0)

    @call(
        """Held.check Held.wait_lost Held.wait_valid HeldAll.check HeldAll.wait_lost HeldAll.wait_valid
        Lockspace.check"""
    )
    def check(self):
        for held in (self.held, self.both):
            held.wait_lost(0)
            held.check()
            held.wait_valid(0)
        self.space.check(self.lkid)

    # -- the Lockspace

    @call("Lockspace.lock Lockspace.lock_wait Lockspace.dispatch")
    def space_lock(self):
        self.blocks.append(self.space.lock_wait(Mode.EX, "asked", Flag.NOQUEUE, ast=id))
        self.space.dispatch()

    @call("Lockspace.convert")
    def space_convert(self):
        self.space.convert(self.lkid, Mode.EX)

    @call("Lockspace.cancel Lockspace.deadlock_cancel")
    def space_cancel(self):
        self.space.cancel(self.queued)
        self.space.deadlock_cancel(self.lkid)

    @call("Lockspace.unlock Lockspace.unlock_wait")
    def space_unlock(self):
        self.space.unlock_wait(self.lkid)

    @call("Lockspace.close")
    def space_close(self):
        self.space.close()

    # -- afterwards

    def faults(self):
        """Compare the handles with the node and with the second client. Then release all; no lock may stay."""
        with contextlib.suppress(dlm.NotConnected):
            self.client.spaces()  # the node has read all requests
        with contextlib.suppress(dlm.NoSuchSpace):
            self.other.ls(fresh=True)  # it is ordered behind a release for which a closed client waits no more
        other = self.other.space(self.space_name)
        there = {info.name: [each.mode for each in (*info.holders, *info.converting)] for info in other.ls()}
        found = []
        for held in [*self.handles, *self.space._locks.copy().values()]:
            mode = held.mode  # first: it may rise, but only after the node has granted that
            if held.valid and not self._protected(other, held.name, mode, there) and held.valid:
                found.append(f"{held.name.decode()} is valid in {mode.name}, but the node does not protect it")
        self.in_the_way._abandon()
        self.space.close()
        for held in self.handles:
            held._abandon()
        try:
            names = {*there, *(held.name for held in self.handles), b"idle"}
            other.acquire_all(*names, timeout=LONG_S / 6)._abandon()
        except dlm.LockTimeout:
            found.append("a lock stays that no handle can release")
        return found

    @staticmethod
    def _protected(other, name, mode, there):
        """True if the node lists a holder in at least that mode, and refuses the name to the second client."""
        listed = any(both(each, mode) is mode for each in there.get(name, ()))
        return listed and other.try_lock(name) is None

    def end(self):
        self.client.close()
        with contextlib.suppress(dlm.NoSuchSpace):
            self.other.release_space(self.space_name, force=2)
