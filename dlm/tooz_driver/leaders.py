"""Leaders of groups. A leader holds a name in EX, and writes its id into the value block.

Candidates try and do not queue: in tooz a program learns of its election only in ``run_watchers``, so a grant at
another time would make a leader that does not act.
"""

from __future__ import annotations

from dlm.client.session.held import Held
from dlm.tooz_driver.backend import Backend, gone
from dlm.tooz_driver.encoding import leader_name
from dlm.types.locks import Mode


class Leaders:
    """The elections, for the worker thread of the coordinator ``me``."""

    def __init__(self, backend: Backend, me: bytes) -> None:
        self._backend = backend
        self._me = me
        self._terms: dict[bytes, Held] = {}  #: by group

    def term(self, group: bytes) -> Held | None:
        """Return the lock if this coordinator certainly leads at this moment. Any thread may call that."""
        held = self._terms.get(group)
        return held if held is not None and held.valid else None

    def campaign(self, group: bytes) -> None:
        """Become the leader if there is none."""
        if group in self._terms and not gone(self._terms[group]):
            return
        self.stand_down(group)
        if (held := self._backend.hold(leader_name(group), Mode.EX, 0)) is None:
            return
        try:
            self._backend.write(held, self._me)
            held.value = b""  # for its release
        except BaseException:
            self._backend.release([held])
            raise
        self._terms[group] = held

    def stand_down(self, group: bytes) -> bool:
        """End the term. Return whether this coordinator was the leader."""
        led = self.term(group) is not None
        if held := self._terms.pop(group, None):
            self._backend.release([held])
        return led

    def leader(self, group: bytes) -> bytes | None:
        """Return the id of the leader."""
        info = self._backend.client.show(leader_name(group), fresh=True)
        return (info.value or None) if info and info.mode is Mode.EX and info.value_valid else None
