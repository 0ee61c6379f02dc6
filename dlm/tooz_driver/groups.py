"""Which groups exist. The value block of a group's name says so, and a pin keeps that block on the nodes' disks.

A group is created and deleted under EX, and joined under PR. Joining changes nothing that is stored, so it works
while the disks do not.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from tooz.coordination import GroupAlreadyExist, GroupNotCreated

from dlm.client.session.held import Held
from dlm.client.session.session import Session
from dlm.errors import LockTimeout
from dlm.recipes import pins
from dlm.tooz_driver.backend import Backend
from dlm.tooz_driver.encoding import EXISTS, GROUPS, group_in, group_name
from dlm.types.locks import Mode
from dlm.types.names import name_text
from vsync.flows.deadline import Deadline
from vsync.flows.flow import run

R = TypeVar("R")


class Groups:
    """The groups, for the worker thread of one coordinator."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def all(self) -> list[bytes]:
        """Return the ids of all groups."""
        found = self._confirmed(lambda: self._backend.client.ls(GROUPS, None, fresh=True))
        return [group_in(info.name) for info in found if info.value == EXISTS]

    def require(self, group: bytes) -> None:
        """Raise ``GroupNotCreated`` unless it exists."""
        info = self._confirmed(lambda: self._backend.client.show(group_name(group), fresh=True))
        if info is None or info.value != EXISTS:
            raise GroupNotCreated(name_text(group))

    def create(self, group: bytes) -> None:
        """Raises ``GroupAlreadyExist``."""
        with self._guard(group, Mode.EX) as guard:
            exists = guard.value == EXISTS
            run(pins.set_pin(guard, True, self._deadline(), only_asks=exists))
            if exists:
                raise GroupAlreadyExist(name_text(group))
            self._backend.write(guard, EXISTS)

    @contextmanager
    def joining(self, group: bytes) -> Iterator[Held]:
        """Nobody deletes the group while the lock of this block is valid. Raises ``GroupNotCreated``."""
        with self._existing(group, Mode.PR) as guard:
            run(
                pins.set_pin(guard, True, self._deadline(), only_asks=True)
            )  # an earlier release may have created it
            yield guard

    @contextmanager
    def deleting(self, group: bytes) -> Iterator[None]:
        """Delete the group unless the block raises. Nobody joins meanwhile. Raises ``GroupNotCreated``."""
        with self._existing(group, Mode.EX) as guard:
            yield
            run(pins.set_pin(guard, False, self._deadline()))
            self._backend.write(guard, b"")

    @contextmanager
    def _existing(self, group: bytes, mode: Mode) -> Iterator[Held]:
        with self._guard(group, mode) as guard:
            if guard.value != EXISTS:
                run(pins.confirm(guard._session, self._deadline()))
                raise GroupNotCreated(name_text(group))
            yield guard

    @contextmanager
    def _guard(self, group: bytes, mode: Mode) -> Iterator[Held]:
        name = group_name(group)
        try:
            with self._backend.guard(name, mode) as guard:
                yield guard
        except LockTimeout as late:
            if late.name == name:
                run(self._backend.client._latest_session.blame_disks(late))
            raise

    def _confirmed(self, look: Callable[[], R]) -> R:
        """Return a listing when all that it shows is stored. Only the session that has made it can say so."""
        client, deadline = self._backend.client, self._deadline()

        async def step(session: Session) -> R:
            found = look()
            await pins.confirm(session, deadline)
            return found

        return run(client._attempt(step))

    def _deadline(self) -> Deadline:
        return Deadline(self._backend.options.timeout)
