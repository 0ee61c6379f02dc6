"""The client of a coordinator, used in the way that tooz expects."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, parse_qs, quote

from tooz import ToozError
from tooz.coordination import OperationTimedOut, ToozConnectionError

from dlm.client.client import Client
from dlm.client.session.core.states import Event
from dlm.client.session.held import Held
from dlm.errors import DLMError, LockLost, LockTimeout, NotConnected, SessionLost
from dlm.types.locks import NO_FLAGS, Flag, Mode
from dlm.types.names import name_text
from vsync import errors
from vsync.flows.deadline import Deadline
from vsync.flows.flow import run
from vsync.helpers import url as urls
from vsync.helpers.timeouts import MAX_SECONDS

log = logging.getLogger("dlm.tooz")

POLL_S = 0.1  #: a release looks so often whether the lease has run out


@contextmanager
def translated() -> Iterator[None]:
    """Raise the exceptions of tooz for ours."""
    try:
        yield
    except LockTimeout as error:
        raise OperationTimedOut(str(error), error) from error
    except (LockLost, errors.NotConnected) as error:
        raise ToozConnectionError(str(error), error) from error
    except (DLMError, errors.VsyncError) as error:
        raise ToozError(str(error), error) from error


def gone(held: Held) -> bool:
    """True if a lock cannot become valid again."""
    return held.released or held.lost.reason not in (None, "lease")


def _log_loss(held: Held, reason: str) -> None:
    """An ``on_lost``. tooz has no callback for a loss."""
    if reason != "session_closed":
        log.error("lock %r is no longer valid (%s): another client may acquire it", name_text(held.name), reason)


class Backend:
    """One client, which opens a new session after a restart of the daemon and in a forked child."""

    def __init__(self, options: Options) -> None:
        async def nothing(_: object) -> None:
            pass

        self.options = options
        self.closed = False
        self.held: set[Held] = set()  #: the locks of the program, and its terms as a leader
        self.client = Client(options.url, space=options.space)
        # Wait only for a planned restart. In any other outage, the option ``timeout`` limits the wait.
        self.client._connection.may_get_daemon = bool  # type: ignore[method-assign]
        try:
            run(self.client._attempt(nothing, deadline=Deadline(options.timeout)))
        except BaseException:
            self.client.close()
            raise

    def acquire(self, name: bytes, mode: Mode, timeout: float | None, flags: Flag = NO_FLAGS, **more: Any) -> Held:
        """Acquire a lock. In tooz it belongs to an object, so a thread that waits for its own is no deadlock."""
        while True:
            try:
                held = self.client.acquire(name, mode, timeout, flags=flags | Flag.NODLCKWT, cache=False, **more)
            except SessionLost as error:  # one lost lock must not stop all threads of a service
                for lost in error.handles:
                    lost.lost.is_set()
            else:
                held._apply(Event.EXEMPTED)
                return held

    def hold(self, name: bytes, mode: Mode, timeout: float | None) -> Held | None:
        """Acquire a lock on which the program relies. Return ``None`` if it is not granted in time."""
        try:
            held = self.acquire(name, mode, timeout, on_lost=_log_loss, keep=self.options.keep)
        except LockTimeout as late:
            if late.reason == "no_daemon":
                raise NotConnected(str(late)) from late
            return None
        if self.closed:  # it may have waited for a lock that ``close`` has released
            raise NotConnected("the coordinator was stopped during this call")
        self.held.add(held)
        return held

    def take(self, name: bytes, mode: Mode, flags: Flag = NO_FLAGS) -> Held:
        """Acquire a lock that others block for a moment at most. It is not kept: a dead member must go soon."""
        no_quorum = "wait" if self.client._connection.expects_daemon() else "fail"
        return self.acquire(name, mode, self.options.timeout, flags, no_quorum=no_quorum, keep=False)

    @contextmanager
    def guard(self, name: bytes, mode: Mode) -> Iterator[Held]:
        """Hold such a lock for a block."""
        held = self.take(name, mode)
        try:
            yield held
        finally:
            held._abandon()

    def write(self, held: Held, value: bytes) -> None:
        """Write the value block of an EX lock."""
        held.convert(Mode.EX, self.options.timeout, value=value)

    def release(self, handles: Collection[Held]) -> None:
        """Release locks, and wait until a try at another node would get them. The wait ends with the lease."""
        self.held.difference_update(handles)
        deadline = Deadline(self.options.timeout)
        replies = [reply for held in handles for reply, _ in held._record.unlock(wait=held.valid)]
        for reply in replies:
            while not reply.done() and not deadline.over and self.client.state == "open":
                run(self.client._latest_session.driver.wait(reply.done, POLL_S, reply))

    def close(self) -> None:
        """End the session. Held locks are released first, so that they are free when the call returns."""
        self.closed = True
        try:
            self.release(self.held.copy())
        finally:
            self.client.close()


# -- options ---------------------------------------------------------------------------------------------------
# What a URL and the arguments of ``get_coordinator`` say.


@dataclass(frozen=True, slots=True)
class Options:
    """docs/tooz.md explains them. Unknown ones are passed over, as services give those of other drivers."""

    url: str | None  #: for ``dlm.Client``
    space: str
    timeout: float
    keep: bool | None = None

    @classmethod
    def read(cls, url: SplitResult, given: Mapping[str, Any]) -> Options:
        """``given`` has the arguments, and the query as tooz reads it. Raises ``ToozError``, ``NotConnected``."""
        place, query = url.netloc + url.path, parse_qs(url.query)
        options: dict[str, Any] = urls.parse(f"vsync://{place or '/'}?{url.query}").options
        options |= {name: each[-1] for name, each in given.items() if each not in (query.get(name), [None])}
        if nodes := options.get("nodes"):  # Python, and so tooz, refuses an IPv6 address in a list before the ``?``
            if url.path.strip("/"):
                raise ToozError("the URL names both a socket and nodes; specify only one of the two")
            place = ",".join(filter(None, (url.netloc, str(nodes))))
        passed = "&".join(f"{name}={quote(str(options[name]))}" for name in ("key", "order") if name in options)
        address = f"vsync://{place}{'?' if passed else ''}{passed}" if place else None
        space = str(options.get("space", "default"))
        return cls(address, space, _seconds(options.get("timeout", 30)), _keep(options))


def _keep(options: Mapping[str, Any]) -> bool | None:
    word = str(options.get("keep")).lower()
    if word not in ("none", "true", "false"):
        raise ToozError(f"keep must be 'true' or 'false', not {options['keep']!r}")
    return None if word == "none" else word == "true"


def _seconds(given: Any) -> float:
    try:
        if 0 < float(given) <= MAX_SECONDS:
            return float(given)
    except (TypeError, ValueError):
        pass
    raise ToozError(f"timeout must be a number of seconds above 0 and up to {MAX_SECONDS}, not {given!r}")
