"""Warnings about a node that has more locks or holders than a graceful restart can keep."""

from __future__ import annotations

from dlm import restart_limits
from dlm.node.locks.handles import Session, Sessions
from vsync.helpers.text import as_word, process_text
from vsync.status.locks import ServiceFinding


def restart_warnings(sessions: Sessions, keep_us: int) -> list[ServiceFinding]:
    """Return one warning for each limit that is exceeded. The limits do not apply without a keep time."""
    if not keep_us:
        return []
    found = [_large_session(sessions), _many_locks(sessions, keep_us), _many_remote_holders(sessions)]
    return [warning for warning in found if warning is not None]


def _large_session(sessions: Sessions) -> ServiceFinding | None:
    limit = restart_limits.MAX_KEPT_PER_SESSION
    candidates = [(_held(each), each.who) for each in sessions.values() if len(each.handles) > limit]
    large = sorted((count, who.pid, who.name) for count, who in candidates if count > limit)
    if not large:
        return None
    count, pid, program = large[-1]
    cause = f"{process_text(pid, as_word(program))} holds {count} locks in one session, and the limit is {limit}"
    if len(large) > 1:
        cause += f" ({len(large)} sessions exceed it)"
    return _warning(cause, "stop that program before a restart, or spread its locks over several clients")


def _many_locks(sessions: Sessions, keep_us: int) -> ServiceFinding | None:
    limit = restart_limits.max_locks_of_node(keep_us)
    if sessions.counts.total <= limit or (count := sum(map(_held, sessions.values()))) <= limit:
        return None
    cause = f"the clients of this node hold {count} locks, and the limit is {limit}"
    if count <= restart_limits.MAX_KEPT_PER_NODE:
        command = f"vsync config set timing.keep_ms={restart_limits.keep_ms_for(count)}"
        return {**_warning(f"{cause} with this keep time", command), "command": command}
    return _warning(cause, "stop some programs before a restart, or move them to other nodes")


def _many_remote_holders(sessions: Sessions) -> ServiceFinding | None:
    limit = restart_limits.MAX_REMOTE_HOLDERS
    remote = [session for session in sessions.values() if session.is_remote]
    if len(remote) <= limit or (count := sum(session.handles.holds(b"") for session in remote)) <= limit:
        return None
    cause = f"{count} remote sessions hold locks at this node, and the limit is {limit}"
    return _warning(cause, "spread the remote clients over more nodes before a restart")


def _held(session: Session) -> int:
    return session.handles.count_held(b"", session.idle(), 0)[0] if session.handles else 0


def _warning(cause: str, remedy: str) -> ServiceFinding:
    cause = f"a restart may lose locks: {cause}"
    return {"level": "warning", "code": "restart_too_large", "cause": cause, "check": "locks", "remedy": remedy}
