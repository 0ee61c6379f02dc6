"""Which groups exist. The value block of a group's name says so, and persistent NL locks keep that block.

A coordinator has such a lock for each group that it has created or joined. It takes over an orphan of its node if
there is one, so restarts of a service add none. A group is created and deleted under EX, and joined under PR.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tooz.coordination import GroupAlreadyExist, GroupNotCreated

from dlm.errors import LockTimeout, NotHeld, PermissionDenied
from dlm.session.held import Held
from dlm.tooz_driver.backend import Backend, gone
from dlm.tooz_driver.layout import EXISTS, GROUPS, group_in, group_name
from dlm.types.locks import Flag, Mode
from dlm.types.names import name_text


class Groups:
    """The groups, for the worker thread of one coordinator."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._kept: dict[bytes, Held] = {}  #: by name
        self._sweep_at = 0  #: when so many are kept

    def all(self) -> list[bytes]:
        """Return the ids of all groups."""
        found = self._backend.client.ls(GROUPS, None, fresh=True)
        return [group_in(info.name) for info in found if info.value == EXISTS]

    def require(self, group: bytes) -> None:
        """Raise ``GroupNotCreated`` unless it exists."""
        info = self._backend.client.show(group_name(group), fresh=True)
        if info is None or info.value != EXISTS:
            raise GroupNotCreated(name_text(group))

    def create(self, group: bytes) -> None:
        """Raises ``GroupAlreadyExist``."""
        self._sweep()
        with self._backend.guard(group_name(group), Mode.EX) as guard:
            if guard.value == EXISTS:
                raise GroupAlreadyExist(name_text(group))
            self._keep(guard.name)
            self._backend.write(guard, EXISTS)

    @contextmanager
    def joining(self, group: bytes) -> Iterator[Held]:
        """Nobody deletes the group while the lock of this block is valid. Raises ``GroupNotCreated``."""
        self._sweep()
        with self._existing(group, Mode.PR) as guard:
            self._keep(guard.name)
            yield guard

    @contextmanager
    def deleting(self, group: bytes) -> Iterator[None]:
        """Delete the group unless the block raises. Nobody joins meanwhile. Raises ``GroupNotCreated``."""
        with self._existing(group, Mode.EX) as guard:
            yield
            self._backend.write(guard, b"")
            self._drop(guard.name)

    @contextmanager
    def _existing(self, group: bytes, mode: Mode) -> Iterator[Held]:
        with self._backend.guard(group_name(group), mode) as guard:
            if guard.value != EXISTS:
                raise GroupNotCreated(name_text(group))
            yield guard

    def _keep(self, name: bytes) -> None:
        if name in self._kept and gone(self._kept[name]):
            self._kept.pop(name).abandon()
        if name not in self._kept:
            self._kept[name] = self._adopt(name) or self._backend.take(
                name, Mode.NL, Flag.PERSISTENT | Flag.EXPEDITE
            )

    def _adopt(self, name: bytes) -> Held | None:
        try:
            return self._backend.take(name, Mode.NL, Flag.PERSISTENT | Flag.ORPHAN)
        except (NotHeld, PermissionDenied):
            return None

    def _drop(self, name: bytes) -> None:
        while held := self._kept.pop(name, None) or self._adopt(name):
            held.abandon()

    def _sweep(self) -> None:
        """Now and then, release the locks of groups that others have deleted: only this node can do that."""
        if len(self._kept) < self._sweep_at:
            return
        client = self._backend.client
        found = client.ls(GROUPS, None, fresh=True)
        node = client.session.channel.welcome["node"]["id"]
        for info in found:
            ours = info.name in self._kept or any(one.orphan and one.node == node for one in info.holders or ())
            if ours and info.value != EXISTS:
                with suppress(LockTimeout), self._backend.acquire(info.name, Mode.EX, 0) as guard:
                    if guard.value != EXISTS:
                        self._drop(info.name)
        self._sweep_at = 2 * len(self._kept) + 16
