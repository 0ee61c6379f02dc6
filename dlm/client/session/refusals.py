"""Turns refusals in a node's replies into exceptions."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from dlm import errors
from dlm.client.session.owners.surroundings import in_event_loop, in_plain_pool, spawned_greenlet
from dlm.protocol import arguments
from dlm.protocol.arguments import BadArgument
from dlm.types.deadlock import cycle_from, cycle_text
from dlm.types.locks import LOW_LEVEL, Flag, Holder
from dlm.types.names import MAX_TOGETHER, name_bytes, name_text
from vsync import errors as vsync_errors
from vsync.errors import RequestFailed
from vsync.helpers.url import check_options
from vsync.ipc.reply import Reply

UNREAD = (
    "the request was never sent, because the daemon has not read the earlier ones of this client; the daemon is "
    "stopped or overloaded, so make fewer calls at a time or give it more CPU time"
)
_TRY_THE_DEMO = "; `vsync demo --dir .vsync` starts a node for development"
_LONGEST_NAMES = MAX_TOGETHER * (arguments.MAX_NAME + len(" + "))  #: of a valid multi-lock
_VALUE_REFUSALS = frozenset({"too_many", "permission", "outdated", "no_state_dir"})

#: reason of a loss -> its text in exceptions
LOST_TEXT = {
    "no_quorum": "the node left the primary view",
    "evicted": "the cluster continued without this node or started a new lock table",
    "daemon_gone": "the daemon exited or the connection to it was lost",
    "leaving": "the node is leaving the cluster",
    "session_closed": "the client was closed while it held the lock, or its `with` block has ended",
    "lease": "the lease has expired: the node has no contact with the ring, or is not running",
    "diverged": "its node discarded a lock table that differed from the other members' tables",
    "purged": "its process purged all of its own locks",
    "released": "its lockspace was released",
    "space_closed": "the client closed its lockspace while it held the lock",
    "forked": "it belongs to the parent process",
    "broken": "it was broken; dlm history shows who broke it",
    "max_hold": "it was held for longer than its max_hold; call renew() as the work progresses, or raise the limit",
    "forgotten": (
        "it was released, because the program last saw it invalid, and then dropped the handle or ignored its "
        "return for 90 s; call wait_valid() to continue after a suspension"
    ),
    "moved": "it had been moved out of its session",
}
STALLED = "this program stalled (it was stopped, got no CPU time, or held the GIL)"
PAUSED = "it was not renewed within its max_pause: the program or its event loop was paused, or had no daemon"
REMOTE_LEASE = (
    "the lease has expired: this program's event loop was blocked, or the node is unreachable or has no quorum"
)


class Title(NamedTuple):
    """What people call a lock that is internal to a recipe."""

    name: bytes  #: of the recipe
    text: str  #: such as "permit 2 of the semaphore 'licences'"


def lost(what: bytes | Title, fence: int, reason: str, why: str = "", is_final: bool = False) -> errors.LockLost:
    """Return the exception for a handle that is not valid because of ``reason``. ``why`` is its ``cause``.

    ``is_final`` says that the lock is being released. That does not change the exception's type.
    """
    kind = errors.LockSuspended if reason == "lease" else errors.LockLost
    why = why or LOST_TEXT.get(reason, reason)
    verb = "is suspended" if reason == "lease" and not is_final else "was lost"
    name, text = what if isinstance(what, Title) else (what, f"lock {name_text(what)!r}")
    return kind(f"{text} (fence {fence}) {verb}: {why}", name=name, fence=fence, reason=reason)


def result(reply: Reply, name: bytes = b"", timeout: float | None = None, blocks: bool = True) -> Any:
    """Return the result of a reply that has come. Raises the exception for a refusal.

    ``blocks`` says whether the client blocks its thread while it waits.
    """
    if reply.error is None:
        return reply.result
    if isinstance(reply.error, RequestFailed):
        raise _with_caller(refusal(reply.error, name, timeout), blocks)
    raise errors.NotConnected(str(reply.error)) from reply.error


def _with_caller(error: errors.DLMError, blocks: bool) -> errors.DLMError:
    """Explain a deadlock within one process. The node knows processes, but not their threads."""
    if not isinstance(error, errors.Deadlock) or not error.cycle:
        return error
    first, *others = error.cycle
    caller = f"The caller in thread {threading.current_thread().name!r}"
    if not others:
        error.args = (f"{error}. {caller}, or its transaction, holds this lock itself: {_remedy(blocks)}",)
    elif any((other.node, other.session) == (first.node, first.session) for other in others):
        cause = "is one of several threads or tasks of one process that wait for each other"
        error.args = (f"{error}. {caller} {cause}: take locks in the same order, or together with all()",)
    return error


def _remedy(blocks: bool) -> str:
    """Advise a caller that waits for its own owner. The holder may be other code that shares its thread."""
    if blocks and in_event_loop():
        return "dlm.Client blocks all tasks of an event loop, so use dlm.AsyncClient to hold a lock across an await"
    nested = "release it first. Only if this call is nested inside the holder's block, pass reentrant=True to both"
    if blocks and in_plain_pool():
        submit = "pool.submit(contextvars.copy_context().run, job)"
        return f"{nested}. If an earlier job of this pool thread holds it, make the jobs wait with {submit}"
    if blocks and spawned_greenlet() is not None:
        return f"{nested}. If another greenlet holds it, call gevent.monkey.patch_all(), so that this one can wait"
    return nested


def too_late(name: bytes, timeout: float | None) -> errors.LockTimeout:
    """Return the exception for a lock that was not granted within ``timeout`` seconds."""
    after = "in time" if timeout is None else f"within {timeout:g} s"
    return errors.LockTimeout(f"lock {name_text(name)!r} was not granted {after}", name=name, timeout=timeout)


def no_daemon(name: bytes, timeout: float | None, why: str) -> errors.DLMError:
    """Return the exception for a daemon that is away. For a try it is no time-out, which would mean "taken"."""
    if not timeout:
        return errors.NotConnected(why)
    return errors.LockTimeout(f"{too_late(name, timeout)}: {why}", name=name, timeout=timeout, reason="no_daemon")


def not_back(name: bytes, timeout: float, away: Exception) -> errors.NoDaemon:
    """Return the exception for a call whose timeout has expired while it waited for a daemon."""
    what = too_late(name, timeout) if name else f"the timeout of {timeout:g} s has expired"
    late = errors.NoDaemon(f"{what}: {away}", name=name, timeout=timeout, reason="no_daemon")
    late.url = getattr(away, "url", None)
    return late


def disks_too_late(name: bytes, timeout: float | None, trouble: str) -> errors.LockTimeout:
    """Return the exception for a call whose time is over while the node waits for disks."""
    after = "in time" if not timeout else f"within {timeout:g} s"
    about = f" about {name_text(name)!r}" if name else ""
    text = f"the request{about} was not completed {after}: {trouble}"
    return errors.LockTimeout(text, name=name, timeout=timeout, reason="disks")


def refused_value(failure: Exception | None, name: bytes) -> errors.DLMError | None:
    """Return the exception if a release has freed its lock, but the node has refused its value."""
    if not isinstance(failure, RequestFailed) or failure.code not in _VALUE_REFUSALS:
        return None
    text = f"lock {name_text(name)!r} is released, and its value block is marked as invalid: {failure}"
    is_denied = failure.code == "permission"
    return errors.PermissionDenied(text) if is_denied else errors.InvalidRequest(text, code=failure.code)


def not_stored(name: bytes, trouble: str) -> errors.NotStored:
    """Return the exception for a value or a change that still waits for the disks."""
    what = f"the value of {name_text(name)!r}" if name else "the result"
    return errors.NotStored(f"{what} is not confirmed, although it may be stored later: {trouble}")


def reason_for(probe: Reply, what: str) -> str:
    """Return the text of a reason in the reply to ``waiting``; empty if the node does not give that reason."""
    return "; ".join([f"{row['text']}; {row['remedy']}" for row in probe.result or () if row["for"] == what])


def explained(late: errors.LockTimeout, probe: Reply) -> errors.LockTimeout:
    """Add why the node defers replies, if it does, and return the exception. No ordinary lock waits for disks."""
    for row in [row for row in probe.result or () if row["for"] not in ("stable", "disks")][:1]:
        late.args = (f"{late}{';' if late.holders else ':'} {row['text']}; {row['remedy']}",)
        late.reason = "no_quorum" if row["for"] in ("quorum", "lease") else "recovery"
    return late


def in_recipe_terms(late: errors.LockTimeout, name: bytes, wanted: str) -> None:
    """Let a timeout name the recipe instead of its internal lock. ``wanted`` precedes the name in the message."""
    inner, own = repr(name_text(late.name)), f"{wanted} {name_text(name)!r}"
    for before in (f"lock {inner}", f"the request about {inner}"):
        if str(late).startswith(before):
            late.args = (own + str(late).removeprefix(before),)
    late.name = name


def in_terms_of(error: errors.DLMError, inner: bytes, title: Title) -> None:
    """Let any exception about the lock ``inner`` name its recipe instead."""
    if str(error).startswith(before := f"lock {name_text(inner)!r}"):
        error.args = (title.text + str(error).removeprefix(before),)
    if isinstance(error, errors.LockError) and error.name == inner:
        error.name = title.name


@contextmanager
def called(inner: bytes, title: Title) -> Iterator[None]:
    """Apply ``in_terms_of`` to the exceptions of a ``with`` block."""
    try:
        yield
    except errors.DLMError as error:
        in_terms_of(error, inner, title)
        raise


def with_holders(late: errors.LockTimeout, failed: BaseException | None, what: str = "") -> errors.LockTimeout:
    """Add the holders that the node has named, if any, and return the exception.

    ``what`` replaces the name of their lock, if that is internal to a recipe.
    """
    if isinstance(failed, RequestFailed) and (rows := failed.more.get("holders")):
        late.holders = tuple(map(Holder._from_row, rows))
        nodes, held = {row["node"]: row["node_name"] for row in rows}, failed.more["held"]
        which = "" if held == late.name else f"{what or repr(name_text(held))} is "
        who = ", ".join(dict.fromkeys(holder._who_with(nodes) for holder in late.holders))
        late.args = (f"{late}; {which}held by {who}",)
    return late


def bad_argument(bad: BadArgument, name: bytes = b"") -> errors.InvalidRequest:
    """Return the exception for a request that was refused before it was sent."""
    kind = errors.NotSupported if bad.code == "not_supported" else errors.InvalidRequest
    return kind(f"{_about(name, bad.rule)}{bad}", code=bad.code, rule=bad.rule)


def _about(name: bytes, rule: str) -> str:
    """Return the beginning of a message. A name that is refused as too long is cut."""
    is_too_long = rule == "E2" or len(name) > _LONGEST_NAMES
    text = f"{name_text(name[:128])[:32]}..." if is_too_long else name_text(name)
    return f"lock {text!r}: " if name else ""


def check_length(name: bytes) -> None:
    """Raise ``InvalidRequest`` for a lock name that is too long, before the call waits for a daemon or sends it."""
    if len(name) > arguments.MAX_NAME:
        with refusing(name):
            arguments.name({"name": name})


def recipe_name(name: str | bytes) -> bytes:
    """Return the name of a semaphore, election, barrier or counter in bytes. Raises ``InvalidRequest``."""
    with refusing():
        return arguments.name({"name": name_bytes(name)}, arguments.MAX_RECIPE_NAME)


@contextmanager
def refusing(name: bytes = b"") -> Iterator[None]:
    """In the ``with`` block a ``BadArgument`` becomes the exception that belongs to it."""
    try:
        yield
    except BadArgument as bad:
        raise bad_argument(bad, name) from None


@contextmanager
def connecting(url: str | None = None) -> Iterator[None]:
    """In the ``with`` block the errors of ``vsync`` about connections become those of this package."""
    try:
        check_options(url or "")
        yield
    except vsync_errors.ForkedProcess as error:
        raise errors.ForkedProcess(str(error)) from error
    except vsync_errors.NotConnected as error:
        raise errors.NotConnected(str(error), url=url) from error
    except vsync_errors.ConfigError as error:
        raise errors.ConfigError(str(error)) from error


def suggest_demo(error: Exception) -> None:
    """Extend the message if nothing listens at the local socket. Whoever is refused by a daemon has a cluster."""
    origin: BaseException = error
    while origin.__cause__ is not None:
        origin = origin.__cause__
    has_no_daemon = isinstance(origin, FileNotFoundError | ConnectionRefusedError)
    if isinstance(error, errors.NotConnected) and has_no_daemon and _TRY_THE_DEMO not in str(error):
        error.args = (f"{error}{_TRY_THE_DEMO}",)


def check_friendly(flags: Flag) -> None:
    """Raise ``InvalidRequest`` for flags that only ``dlm.Lockspace`` takes."""
    if flags and flags & LOW_LEVEL:  # usually there are none, and ``&`` would make an object
        rule = "E3" if flags & Flag.CANCEL else ""
        raise errors.InvalidRequest(f"{flags & LOW_LEVEL!r}: these flags require dlm.Lockspace", rule=rule)


def refusal(failed: RequestFailed, name: bytes, timeout: float | None = None) -> errors.DLMError:
    """Return the exception for a refused request about ``name``. Unknown codes become ``InvalidRequest``."""
    rule = str(failed.more.get("rule", ""))
    text = _about(name, rule) + str(failed)
    match failed.code:
        case "again":
            taken = errors.LockTimeout(f"lock {name_text(name)!r} is not free", name=name, timeout=timeout or 0)
            taken._was_taken = True
            return with_holders(taken, failed)
        case "timeout":
            return with_holders(too_late(name, timeout), failed)
        case "canceled":
            return errors.LockCancelled(text, name=name)
        case "no_quorum":
            return errors.NoQuorum(text)
        case "deadlock":
            cycle = cycle_from(failed.more.get("cycle", ()))
            text = f"{text}: {cycle_text(cycle)}" if cycle else text
            return errors.Deadlock(text, name=name, cycle=cycle)
        case "lost":
            # Nothing was held yet. The node is leaving: only another one can grant the lock, or this one after a
            # restart.
            return errors.NotConnected(text)
        case "unknown":
            return errors.NotHeld(text, name=name, rule=rule)
        case "busy":
            return errors.LockBusy(text, name=name, rule=rule or "E10")
        case "no_space":
            return errors.NoSuchSpace(str(failed), code=failed.code, rule=rule)
        case "permission":
            return errors.PermissionDenied(str(failed), space=str(failed.more.get("space", "")))
        case "space_exists":
            return errors.SpaceExists(str(failed), space=str(failed.more.get("space", "")))
        case "space_busy" | "closing":
            return errors.SpaceBusy(str(failed), space=str(failed.more.get("space", "")))
        case "not_supported" | "unknown_verb":
            return errors.NotSupported(text, code=failed.code, rule=rule)
        case code:
            return errors.InvalidRequest(text, code=code, rule=rule)
