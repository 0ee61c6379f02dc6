"""What the clients of a soak do. Each one has a session at one node, and does rounds of one kind.

Most requests have no time-out, so a request that the cluster forgets shows as a round that never ends.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import dlm
import vsync
from dlm.testing.fenced_resource import Access, FencedResource
from tests.lab.locks.storm.client import CONVERSIONS, MODES, Book, Grip, Session
from tests.lab.locks.storm.registers import OWN_NAMES, Registers, hot_name, kept_name, own_name
from vsync.ipc import socket_channel as ipc

FOR_EVER_S = 86_400.0
RECONNECTS = 0.05  #: of the rounds begin with a new session
KEPT_SHARE, OWN_SHARE = 0.1, 0.25  #: of the noted rounds; the others use hot names
REPEATS = 4  #: locks in a round on an own name: the pause between rounds is too long for the lock cache
CHECK_S = 0.25
HOLD_S = 0.1
MESSAGES = 5

Round = Callable[[], bool]  #: returns whether the client got what it asked for


@dataclass(frozen=True, slots=True)
class Place:
    """What one client works with. ``writes``: it uses the registers that its locks protect."""

    index: int
    node: str
    url: str
    hot: int
    kept: int
    chance: random.Random
    book: Book
    registers: Registers
    writes: bool


class _ForgetfulResource(FencedResource):
    def _apply(self, access: Access) -> None:
        super()._apply(access)
        self._accesses.clear()


def forgetful_registers(folder: Path, names: list[str]) -> Registers:
    """Return registers without a list of their accesses, which would make the client grow."""
    registers = Registers(folder)
    for name in names:
        registers[name] = _ForgetfulResource(registers[name].path)
    return registers


class NotedLocks:
    """Locks in all modes, converts and uses registers, as a client of a storm does. Its notes are judged."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._session: Session | None = None

    def __call__(self) -> bool:
        chance = self._place.chance
        name, checks, times = self._choose()
        mode = chance.choices(list(MODES), list(MODES.values()))[0]
        session = self._connected()
        return all(self._hold(session, name, mode, checks) for _ in range(times))

    def _hold(self, session: Session, name: str, mode: dlm.Mode, checks: int) -> bool:
        place, chance = self._place, self._place.chance
        grip = Grip(place.book, chance, session, name, place.registers)
        if not grip.acquire(mode, chance.choices((FOR_EVER_S, 0.01, 0), (90, 4, 6))[0]):
            return False
        for _ in range(checks):
            time.sleep(CHECK_S)
            grip.check()
        self._use(grip)
        while chance.random() < CONVERSIONS:
            if not grip.convert(chance.choice(list(MODES)), chance.choice((FOR_EVER_S, 0.02, 0))):
                break
            self._use(grip)
        grip.release()
        return True

    def _use(self, grip: Grip) -> None:
        if self._place.writes:
            grip.use()
        else:
            grip.check()

    def _choose(self) -> tuple[str, int, int]:
        """Return a name, for how many checks its lock is kept, and how often it is taken."""
        place, chance = self._place, self._place.chance
        draw = chance.random()
        if draw < KEPT_SHARE:
            return kept_name(chance.randrange(place.kept)), chance.choice((1, 1, 2, 4, 12)), 1
        if draw < KEPT_SHARE + OWN_SHARE:
            return own_name(place.index, chance.randrange(OWN_NAMES)), 0, REPEATS
        return hot_name(int(place.hot * chance.random() ** 2)), 0, 1

    def _connected(self) -> Session:
        place = self._place
        if self._session is not None and (self._session.locks.closed or place.chance.random() < RECONNECTS):
            self._session.locks.close()
            self._session = None
        if self._session is None:
            channel = ipc.connect(place.url, place.book.client)
            self._session = Session(place.node, channel, dlm.Client._over(channel))
        return self._session


class GroupMessages:
    """Joins a group, sends messages, reads until they have come back in order, and leaves."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._client: vsync.Client | None = None

    def __call__(self) -> bool:
        if self._client is None:
            self._client = vsync.connect(self._place.url, self._place.book.client)
        try:
            with self._client.join(self._place.chance.choice(("all", _new_name(self._place)))) as group:
                return self._exchange(group)
        except vsync.NotConnected:
            self._client.close()
            self._client = None
            raise

    def _exchange(self, group: vsync.Group) -> bool:
        chance = self._place.chance
        sent = [chance.randbytes(chance.choice((16, 200, 3000))) for _ in range(MESSAGES)]
        for data in sent:
            group.send(data)
        for event in group:
            if isinstance(event, vsync.Message) and event.sender.name == self._place.book.client:
                if event.data != sent.pop(0):
                    raise AssertionError("the messages of a group have not come back as they were sent")
                if not sent:
                    return True
        return False


def _new_name(place: Place) -> str:
    return f"new{place.chance.getrandbits(64):x}"


def _several(place: Place, locks: dlm.Client) -> None:
    with locks.all(_new_name(place), *(f"part{number}" for number in place.chance.sample(range(5), 2))):
        time.sleep(HOLD_S)


def _cached(place: Place, locks: dlm.Client) -> None:
    name, mode = f"cached{place.chance.randrange(3)}", place.chance.choice(("PR", "EX"))
    for _ in range(3):
        locks.acquire(name, mode, cache=True).release()


def _permit(place: Place, locks: dlm.Client) -> None:
    with locks.semaphore("pool", permits=2):
        time.sleep(HOLD_S)


def _questions(place: Place, locks: dlm.Client) -> None:
    name = kept_name(place.chance.randrange(place.kept))
    questions: list[Callable[[], object]] = [locks.ls, partial(locks.show, name), partial(locks.why, name)]
    place.chance.choice(questions)()


def _with_one_client(act: Callable[[Place, dlm.Client], None], place: Place) -> Round:
    """The client lives through all faults, and opens new sessions by itself."""
    locks = dlm.Client(place.url, name=place.book.client)

    def one_round() -> bool:
        act(place, locks)
        return True

    return one_round


def _with_asyncio(place: Place) -> Round:
    loop, locks = asyncio.new_event_loop(), dlm.AsyncClient(place.url, name=place.book.client)

    async def one_round() -> bool:
        async with locks.lock(place.chance.choice(("part0", _new_name(place))), cache=False):
            return True

    return lambda: loop.run_until_complete(one_round())


LOADS: dict[str, Callable[[Place], Round]] = {
    "locks": NotedLocks,
    "multi-locks": partial(_with_one_client, _several),
    "cached locks": partial(_with_one_client, _cached),
    "semaphore": partial(_with_one_client, _permit),
    "questions": partial(_with_one_client, _questions),
    "asyncio": _with_asyncio,
    "groups": GroupMessages,
}
_KINDS = [*LOADS, *["locks"] * 12]  # a prime number of them, so each kind comes to all nodes and processes


def kind_of(client: int) -> str:
    """Return the load of the client with this index."""
    return _KINDS[client % len(_KINDS)]
