"""A client process of a storm: locks in all modes, converts, uses the registers that its locks protect.

It notes each call, each result, and when it saw that a lock is valid or lost. It keeps some locks for seconds, so
that every fault meets a holder; a thread checks the kept lock all the time. The seed decides what it requests, but
not when. After SIGTERM it ends its round and exits.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import dlm
from tests.lab.locks.calls import BUSY, PASSING, Notebook, Result, Verb, What
from tests.lab.locks.storm.losses import KEPT, MOVED
from tests.lab.locks.storm.registers import (
    OWN_NAMES,
    SPACES,
    Registers,
    from_data,
    hot_name,
    in_space,
    kept_name,
    own_name,
    split_name,
    to_data,
)
from tests.lab.locks.storm.views import Views
from vsync.errors import NotConnected
from vsync.helpers.clock import boot_us
from vsync.ipc import socket_channel as ipc
from vsync.ipc.channel import Channel

HOT_SHARE, OWN_SHARE = 0.6, 0.3  #: of the rounds; the others use names on which clients keep locks
HEIR_SHARE = 0.7  #: of the rounds of an heir use those, so that somebody waits when a holder fails
MODES = {dlm.Mode.EX: 42, dlm.Mode.PR: 20, dlm.Mode.PW: 12, dlm.Mode.CW: 12, dlm.Mode.CR: 10, dlm.Mode.NL: 4}
CONVERSIONS = 0.25
PATIENCE_S = 6.0
RETRY_S = 0.05
CHECK_S = 0.005
WATCH_S = 0.02
KEEP_S = 3.0
PUSH_S = 5.0  #: ``on_lost`` must be called so soon after a loss was noticed
MOVE_AFTER = 200  #: rounds, on average, until a client changes its node without need
CLOSES, PURGES = 0.01, 0.002  #: of the rounds with lockspaces: another thread ends the client's locks meanwhile
SPACE_ERRORS = (dlm.NoSuchSpace, dlm.SpaceBusy)  #: the lockspace has been released, or is being released
MILLION = 1_000_000


class Session(NamedTuple):
    """A session with one node."""

    node: str
    channel: Channel
    locks: dlm.Client
    views: Views | None = None  #: if the client uses named lockspaces
    moves: bool = False  #: the client goes on in further sessions, with its kept locks


class Book(Notebook):
    """The notes of this client. It numbers the operations, handles and values."""

    def __init__(self, client: str, path: Path, number: int) -> None:
        super().__init__(client, path)
        self.ops = itertools.count(1)
        self.handles = itertools.count(1)
        self.values = itertools.count(number * MILLION)  #: no other client writes them

    def call(self, verb: Verb, handle: int, **fields: Any) -> int:
        """Note that an operation begins; return its number."""
        op = next(self.ops)
        self.write(What.CALL, op=op, verb=verb, handle=handle, **fields)
        return op

    def answer(self, op: int, result: Result, **fields: Any) -> None:
        """Note the result of an operation."""
        self.write(What.RETURN, op=op, result=result, **fields)


class Grip:
    """One lock, from its request to its release, and the use of the register that it protects."""

    def __init__(
        self, book: Book, chance: random.Random, session: Session, name: str, registers: Registers
    ) -> None:
        self.name = name
        self.pushed = threading.Event()  #: ``on_lost`` has been called
        self.gone = False  #: the client has noticed a loss that is final
        self.is_patient = False  #: it does nothing that would give up a suspended lock, so it may be resumed late
        self._book = book
        self._chance = chance
        self._session = session
        self._handle = next(book.handles)
        self._register = registers[name]
        self._checking = threading.Lock()  #: serializes ``check``, so that notes are in order; guards the next
        self._lost = ""  #: the reason of the last noted loss, until the lock is valid again
        self._held: dlm.Held | None = None
        self._channel = session.channel  #: of the grant
        self._for_good = session.channel.remote  #: once the lock is kept, it stays so

    @property
    def held(self) -> dlm.Held:
        """The lock."""
        assert self._held is not None
        return self._held

    # -- the lock

    def acquire(self, mode: dlm.Mode, timeout: float, keep: bool = False) -> bool:
        """Request the lock; True if it was granted. ``keep``: for seconds."""
        op = self._book.call(
            Verb.ACQUIRE, self._handle, name=self.name, mode=mode.name, node=self._session.node, patient=timeout > 0
        )
        views, (space, name) = self._session.views, split_name(self.name)
        try:
            self.is_patient = keep and self._session.moves and self._chance.random() < 0.5
            on_lost = self._on_lost if keep and not self.is_patient else None
            locks = self._session.locks if views is None else views.get(space)
            at_once = (self._session.moves and self._chance.random() < (0.5 if keep else 0.05)) or None
            self._held = locks.acquire(name, mode, timeout, on_lost=on_lost, keep=at_once)
            self._channel, self._for_good = self._held._session.channel, self._for_good or bool(at_once)
        except (dlm.LockError, dlm.NotConnected, *SPACE_ERRORS) as error:
            self._book.answer(op, Result.NO, reason=_reason(error, timeout))
            if views is not None and isinstance(error, dlm.NoSuchSpace):
                views.close(space)
            return False
        self._book.answer(
            op, Result.OK, mode=self._held.mode.name, fence=self._held.fence, deadline=self._deadline()
        )
        return True

    def convert(self, mode: dlm.Mode, timeout: float) -> bool:
        """Convert the lock; True if it can still be used."""
        op = self._book.call(Verb.CONVERT, self._handle, mode=mode.name, patient=timeout > 0)
        try:
            self.held.convert(mode, timeout)
        except (dlm.LockTimeout, dlm.Deadlock) as error:
            decided = not self.held.converting
            self._book.answer(op, Result.NO if decided else Result.UNKNOWN, reason=_reason(error, timeout))
            return decided
        except (dlm.LockError, dlm.NotConnected, *SPACE_ERRORS) as error:
            self._book.answer(op, Result.UNKNOWN, reason=_reason(error, timeout))
            return False
        self._book.answer(op, Result.OK, mode=self.held.mode.name, fence=self.held.fence)
        return True

    def release(self) -> None:
        """Release the lock."""
        with suppress(dlm.LockLost):
            self.held.wait_valid(0)  # so that the release fails only if the lock is invalid now
        op = self._book.call(Verb.RELEASE, self._handle)
        try:
            self.held.release()
        except dlm.LockLost as lost:
            self.gone = self.gone or lost.reason not in PASSING
            self._book.answer(op, Result.NO, reason=lost.reason)
        else:
            self._book.answer(op, Result.OK)

    def check(self) -> bool:
        """Return whether the lock is valid now, and note it; a loss is noted once."""
        with self._checking:
            # Read the time first, so that no note claims a longer hold than there was.
            t, deadline = boot_us(), self._deadline()
            if (reason := self._loss()) is not None:
                if self._lost != reason:
                    self._lost, self.gone = reason, reason not in PASSING
                    self._book.write(What.LOST, handle=self._handle, reason=reason, deadline=self._deadline())
                return False
            self._lost = ""
            is_kept = bool(self.held._kept_until())
            state = KEPT * is_kept + MOVED * (self.held._session.channel is not self._channel)
            self._book.write(What.SEEN, t, handle=self._handle, deadline=deadline, value=state)
            return True

    def _loss(self) -> str | None:
        if self.is_patient:
            return self.held.lost.reason
        try:
            self.held.check()
        except dlm.LockLost as lost:
            return lost.reason
        return None

    def still_held(self) -> bool:
        """Check the lock. If its lease has expired, wait for a new one in half of the cases."""
        if self.check():
            return True
        limit = time.monotonic() + PATIENCE_S
        if self._chance.random() < 0.5:
            while self.held.lost.reason in PASSING and time.monotonic() < limit:
                time.sleep(CHECK_S)
        return self.check()

    def _on_lost(self, held: dlm.Held, reason: str) -> None:
        self.pushed.set()

    def _deadline(self) -> int:
        """Return the end of the lease as it is known now, 0 if the lease is not that of this grant.

        The keep time counts only if the client cannot give it up.
        """
        generation, deadline = self.held._session.channel.lease_deadline()
        leased_until = deadline if generation == self.held._generation else 0
        return max(leased_until, self.held._kept_until() * self._for_good)

    # -- the register; it may be used after a loss, which the fence must detect

    def use(self) -> None:
        """Read or write the register, as the mode allows."""
        mode = self.held.mode
        if mode in (dlm.Mode.PW, dlm.Mode.EX):
            self.open()
            self._dawdle()
            if self.still_held() or self._chance.random() < 0.5:  # a slow client writes before it notices the loss
                self.write()
        elif mode is not dlm.Mode.NL:
            self._touch(Verb.READ)
            self._dawdle()
            self._touch(Verb.READ)

    def open(self) -> None:
        """Read the register in order to write to it."""
        self._touch(Verb.OPEN)

    def write(self) -> None:
        """Write a value that no other client writes."""
        self._touch(Verb.WRITE)

    def _touch(self, verb: Verb) -> None:
        fence = self.held.fence
        given = next(self._book.values) if verb is Verb.WRITE else 0
        op = self._book.call(verb, self._handle, name=self.name, fence=fence, value=given)
        data = b""
        try:
            if verb is Verb.WRITE:
                self._register.write(fence, to_data(given))
            else:
                data = self._register.claim(fence) if verb is Verb.OPEN else self._register.read(fence)
        except dlm.StaleFence:
            self._book.answer(op, Result.NO)
        else:
            self._book.answer(op, Result.OK, value=from_data(data))

    def _dawdle(self) -> None:
        for _ in range(3 if self._chance.random() < 0.15 else 0):
            time.sleep(CHECK_S)
            self.check()


class Worker:
    """One client. ``urls`` are names and sockets of the nodes, the preferred one first; ``pace`` is the mean pause
    between rounds in seconds.
    """

    def __init__(
        self, name: str, index: int, number: int, folder: Path, urls: Sequence[tuple[str, str]], hot: int,
        kept: int, seed: str, pace: float, spaces: bool = False, moves: bool = False,
    ) -> None:  # fmt: skip
        self.name = name
        self.stopping = False
        self._index = index
        self._heir = index > 0 and index % 2 == 0  #: keeps no locks, but waits for those of others
        self._urls = list(urls)
        self._registers = Registers(folder)
        self._hot, self._kept_names = hot, kept
        self._pace = pace
        self._spaces = spaces
        self._moves = moves
        self._longest_s = KEEP_S * (4 if moves else 1)  #: a move takes some seconds
        self._chance = random.Random(seed)
        self._book = Book(name, folder / f"{name}.notes", number)
        self._session: Session | None = None
        self._keeping = threading.Lock()  #: guards the next two
        self._kept: Grip | None = None
        self._kept_until = 0.0
        threading.Thread(target=self._watch, name="storm-watch", daemon=True).start()

    def run(self) -> None:
        """Do rounds until ``stopping``."""
        while not self.stopping:
            session = self._session
            if session is not None and session.moves and (now := session.locks._connection.session):
                session = self._session = session._replace(node=now.channel.welcome["node"]["name"])
            if session is None or (session.locks.closed and not self._waits_for_move()):
                self._connect()
            elif self._one_round(session) or self._waits_for_move():
                self._keep(session)
                time.sleep(self._chance.expovariate(1 / self._pace))
            else:
                self._disconnect()
        self._disconnect()

    # -- the session

    def _connect(self) -> None:
        """Connect to the first node that answers."""
        self._disconnect()
        for node, url in self._urls:
            try:
                name = f"storm-{self.name}"
                if self._moves:
                    locks = dlm.connect(url, name=name, patience=0)
                else:
                    locks = dlm.Client._over(ipc.connect(url, name))
                views = Views(locks) if self._spaces else None
                assert locks._session is not None
                self._session = Session(node, locks._session.channel, locks, views, self._moves)
            except (NotConnected, dlm.NotConnected):
                continue
            return
        time.sleep(RETRY_S)  # no node answers

    def _waits_for_move(self) -> bool:
        """True if the client stays, as it has a lock that may still be resumed."""
        if not self._moves or self._kept is None or self._kept.gone:
            return False
        time.sleep(RETRY_S)
        return True

    def _disconnect(self) -> None:
        """End the session; next time another node is tried first."""
        self._give_up_kept()
        if self._session is not None:
            self._session.locks.close()
            self._session = None
            self._urls.append(self._urls.pop(0))

    # -- rounds

    def _one_round(self, session: Session) -> bool:
        """Do a round, now and then against a thread that ends all its locks. Return what ``_lock_once`` does."""
        name, views = self._somewhere(self._choose()), session.views
        if views is None:
            return self._lock_once(session, name)
        space, draw, seconds = split_name(name)[0], self._chance.random(), self._chance.random() * CHECK_S
        if draw < CLOSES:
            views.close_soon(space, seconds)
        elif draw < CLOSES + PURGES and not session.channel.remote:
            views.purge_soon(seconds)
        stay = self._lock_once(session, name)
        if views.settle():
            views.close(space)
        return stay

    def _somewhere(self, name: str) -> str:
        """Choose a lockspace for a name."""
        return in_space(name, self._chance.choice(("default", *SPACES))) if self._spaces else name

    def _lock_once(self, session: Session, name: str) -> bool:
        """Lock, use, convert, use, unlock. Return False if the client should try another node."""
        dice = self._chance.random
        mode = self._chance.choices(list(MODES), list(MODES.values()))[0]
        timeout = self._chance.choices((PATIENCE_S, 0.001 + dice() * 0.02, 0), (90, 4, 6))[0]
        grip = Grip(self._book, self._chance, session, name, self._registers)
        if grip.acquire(mode, timeout):
            grip.use()
            usable = True
            while usable and dice() < CONVERSIONS:
                usable = grip.convert(self._chance.choice(list(MODES)), self._chance.choice((PATIENCE_S, 0.02, 0)))
                if usable and grip.check():
                    grip.use()
            grip.release()
        elif timeout == PATIENCE_S:
            return False  # the node may be stopped or cut off
        return dice() * MOVE_AFTER >= 1

    def _choose(self) -> str:
        draw = self._chance.random()
        if self._heir:
            draw = draw / (1 - HEIR_SHARE) * (OWN_SHARE + HOT_SHARE)
        if draw < OWN_SHARE:
            return own_name(self._index, self._chance.randrange(OWN_NAMES))
        if draw < OWN_SHARE + HOT_SHARE:
            return hot_name(int(self._hot * self._chance.random() ** 2))  # clients meet at the first ones
        return kept_name(self._chance.randrange(self._kept_names))

    # -- the kept lock

    def _keep(self, session: Session) -> None:
        """Request a lock to keep, or release it when its time is over."""
        with self._keeping:
            kept, over = self._kept, time.monotonic() > self._kept_until
        if kept is not None:
            if over:
                self._give_up_kept()
        elif not self._heir and self._chance.random() < 0.1:
            name = self._somewhere(kept_name(self._chance.randrange(self._kept_names)))
            grip = Grip(self._book, self._chance, session, name, self._registers)
            mode = self._chance.choice((dlm.Mode.EX, dlm.Mode.EX, dlm.Mode.PR))
            if grip.acquire(mode, self._chance.choice((0, 0.05)), keep=True):
                with self._keeping:
                    self._kept = grip
                    self._kept_until = time.monotonic() + self._chance.uniform(0.5, self._longest_s)
                grip.use()

    def _give_up_kept(self) -> None:
        with self._keeping:
            kept, self._kept = self._kept, None
        if kept is not None:
            if kept.check():
                kept.use()
            if kept.gone and not kept.is_patient and not kept.pushed.wait(PUSH_S):
                raise RuntimeError(f"{self.name}: the loss of {kept.held!r} was never pushed to on_lost")
            kept.release()

    def _watch(self) -> None:
        """Run a thread that checks the kept lock, also while the main thread waits for another one."""
        while True:
            time.sleep(WATCH_S)
            with self._keeping:
                if self._kept is not None:
                    self._kept.check()


def _reason(error: Exception, timeout: float) -> str:
    if isinstance(error, dlm.LockTimeout):
        return BUSY if timeout == 0 else "timeout"
    if isinstance(error, dlm.LockLost):
        return f"lost: {error.reason}"
    return type(error).__name__


def main(argv: Sequence[str] | None = None) -> int:
    """Run one client. Only ``Storm`` starts this program."""
    parser = argparse.ArgumentParser(prog="python -m tests.lab.locks.storm.client")
    parser.add_argument("--name", required=True)
    parser.add_argument("--folder", type=Path, required=True)
    for key in ("index", "number", "hot", "kept"):
        parser.add_argument(f"--{key}", type=int, required=True)
    parser.add_argument("--seed", required=True)
    parser.add_argument("--pace", type=float, required=True)
    parser.add_argument("--spaces", action="store_true")
    parser.add_argument("--moves", action="store_true")
    parser.add_argument("urls", nargs="+", metavar="NODE=URL")
    args = parser.parse_args(argv)
    urls = [(node, url) for node, _, url in (each.partition("=") for each in args.urls)]
    worker = Worker(
        args.name, args.index, args.number, args.folder, urls, args.hot, args.kept, args.seed, args.pace,
        args.spaces, args.moves,
    )  # fmt: skip

    def stop(number: int, frame: FrameType | None) -> None:
        worker.stopping = True

    signal.signal(signal.SIGTERM, stop)
    worker.run()
    os._exit(0)  # without waiting for the thread, which never ends


if __name__ == "__main__":
    sys.exit(main())
