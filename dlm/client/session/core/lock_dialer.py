"""What the dialer of a lock client remembers beyond the end of a session."""

from __future__ import annotations

from typing import TypeVar

from dlm.client.session import refusals
from dlm.client.session.core.base_session import BaseSession, Changes
from dlm.errors import ForkedProcess, NotConnected
from vsync.flows.dialer import Dialer

S = TypeVar("S", bound=BaseSession)


class LockDialer(Dialer[S]):
    """The part of a ``Connection`` that its keeper and its blocks need."""

    not_connected, forked_process, logger = NotConnected, ForkedProcess, "dlm"
    changed: Changes  #: a lock has ended or moved, or a lease may have changed
    confirms_breaks = True  #: else a broken lock stays until its release, or for the rest of the lease

    def _reset(self) -> None:
        super()._reset()
        self.former: set[S] = set()  #: sessions that have ended while the program relied on their locks
        self.changed = Changes()

    def _retire(self, session: S) -> None:
        self.former.add(session)

    def _advise(self, error: Exception) -> None:
        refusals.suggest_demo(error)
