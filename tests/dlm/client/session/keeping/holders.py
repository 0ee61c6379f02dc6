"""A program that holds one kind of handle, and the looks that it can make during a suspension."""

import contextlib

import pytest

import dlm
from dlm.client.session.core import states
from tests.dlm.client.session.keeping.faults import TICKET_S, Steps, blip, crash, is_free
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid

FORGOTTEN_S = 8 * LEASE_S  #: in place of 90 s, which one test uses
KINDS = {
    "lock": lambda client: client.lock("r"),
    "all": lambda client: client.all("r", "s"),
    "permit": lambda client: client.semaphore("r", 1),
    "reentrant": lambda client: client.lock("r", reentrant=True),
}
kinds = pytest.mark.parametrize("kind", KINDS)
faults = pytest.mark.parametrize("fault", [crash, blip])


def raises_in_check(held):
    with pytest.raises(dlm.LockSuspended):
        held.check()


LOOKS = {
    "valid": lambda held: held.valid,
    "suspended": lambda held: held.suspended,
    "lost": lambda held: bool(held.lost),
    "lost.reason": lambda held: held.lost.reason,
    "lost.wait": lambda held: held.lost.wait(),
    "check": raises_in_check,
    "wait_valid": lambda held: held.wait_valid(0),
}


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr(states, "FORGOTTEN_AFTER_US", round(FORGOTTEN_S * 1e6))


class Holder:
    """A program whose task ``acquirer`` has had a lock for long enough. Its task ``other`` shares it."""

    def __init__(self, kind="lock", in_block=False, lock=None):
        self.stage = stage = KeepStage(stable=True)
        self.program = program = stage.program(1)
        self.client, self.acquirer, self.other = program.client, Steps(stage, program), Steps(stage, program)
        self.lock, self.stack = (lock or KINDS[kind])(self.client), contextlib.AsyncExitStack()
        self.held = self.acquirer(
            lambda: self.stack.enter_async_context(self.lock) if in_block else self.lock.acquire()
        )
        stage.cluster.advance(TICKET_S)

    def go_through(self, fault, look=LOOKS["valid"], task=None):
        """Make one look during a suspension, and wait until the lock has returned."""
        end = fault(self.stage)
        assert not self.would_be_valid()
        (task or self.acquirer)(lambda: look(self.held))
        end()
        self.stage.until(self.would_be_valid)

    def would_be_valid(self):
        return all(map(would_be_valid, self.held._parts))

    def leave(self):
        """Return the exception of the end of the block, if any."""
        return self.acquirer(self.stack.aclose)

    def is_free(self):
        return all(is_free(self.stage, part.name) for part in self.held._parts)

    def second_client(self):
        """Return another client of the same process."""
        twin = self.stage.program(1)
        twin.process = self.program.process
        return twin.client
