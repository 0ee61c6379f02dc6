"""The faults of a storm with lockspaces: an operator changes options, releases lockspaces, breaks and purges locks.

Each of these comes alone, while a holder is stopped, or just when a holder's node fails.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import dlm
from tests.lab.locks.calls import What
from tests.lab.locks.storm.faults import VIEW_S, Fault, Faults
from tests.lab.locks.storm.registers import SPACES, split_name
from vsync.helpers.clock import boot_us

DELAYS = (0.0, 0.05, 0.3)  #: lock delays, in leases
#: What an operator must expect while clients work and nodes fail. Any other exception ends the storm.
REFUSALS = (dlm.SpaceBusy, dlm.NoSuchSpace, dlm.NotConnected)

#: Gets the operator's client, and a lock that is kept: its client, and its name in the notes.
Operation = Callable[[Faults, dlm.Client, str, str], None]


def _space(faults: Faults, name: str) -> str:
    """Return the lockspace of a name, or another one in place of ``default``."""
    space = split_name(name)[0]
    return space if space in SPACES else faults.chance.choice(SPACES)


def _set_options(faults: Faults, locks: dlm.Client, client: str, name: str) -> None:
    chance = faults.chance
    for _ in range(chance.randint(1, 3)):
        delay = chance.choice(DELAYS) * faults.storm.plan.lease_s
        locks.set_space(_space(faults, name), answer=chance.choice(("delivery", "stable")), lock_delay=delay)


def _release(force: tuple[int, ...], faults: Faults, locks: dlm.Client, client: str, name: str) -> None:
    """Release a lockspace. The operator or the next client makes it again."""
    space = _space(faults, name)
    locks.release_space(space, faults.chance.choice(force))
    if faults.chance.random() < 0.5:
        locks.create_space(space, permissions=0o666, exclusive=False, answer="stable")


def _break(faults: Faults, locks: dlm.Client, client: str, name: str) -> None:
    space, lock = split_name(name)
    with closing(locks.space(space, create=False, no_quorum="fail")) as there:
        there.break_lock(lock)


def _purge(faults: Faults, locks: dlm.Client, client: str, name: str) -> None:
    """Purge all orphans of the holder's node. The holder lives, so it must keep its lock."""
    locks.purge(faults.cluster.names.index(faults.storm.notes.node[client]) + 1)


@contextlib.contextmanager
def _holder_stopped(faults: Faults, client: str) -> Iterator[None]:
    faults.storm.signal_client(client, signal.SIGSTOP)
    try:
        faults.pause(0.1)  # a signal takes time
        since = boot_us()
        yield
        faults.pause(0.5)
        faults.storm.note(What.STOPPED, name=client, value=since)
    finally:
        faults.storm.signal_client(client, signal.SIGCONT)


def _strike(operation: Operation, faults: Faults) -> None:
    storm, chance = faults.storm, faults.chance
    client = faults.some_client()
    name, node = chance.choice(storm.notes.kept_by(client)), storm.notes.node[client]
    others = [other for other in faults.cluster.names if other != node]
    failing = len(others) > 1 and chance.random() < 0.5
    with contextlib.ExitStack() as stack:
        if chance.random() < 0.5:
            stack.enter_context(_holder_stopped(faults, client))
        if failing:
            stack.enter_context(faults.node_failed(node))
            if chance.random() < 0.5:  # else the operation comes before the others have noticed
                faults.cluster.wait_view(others, VIEW_S)
        url = faults.cluster[chance.choice(others if failing else faults.cluster.names)].url
        try:
            with contextlib.closing(dlm.connect(url, name="operator")) as locks:
                operation(faults, locks, client, name)
        except REFUSALS:
            storm.refusals += 1
        if failing:
            faults.pause(1.3)


#: For a storm with lockspaces, besides the others.
SPACE_FAULTS: dict[str, Fault] = {
    name: Fault(name, weight, 1, False, partial(_strike, operation))
    for name, weight, operation in (
        ("set options", 10, _set_options),
        ("release", 4, partial(_release, (0, 1))),
        ("release by force", 12, partial(_release, (2,))),
        ("break", 8, _break),
        ("purge", 3, _purge),
    )
}
