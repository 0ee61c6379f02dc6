"""What an operator should correct: ``vsync status`` has it as the ``notice`` of the service, the log has it once.

The options of a lockspace are part of the lock table, so those in a configuration file may not be in force: the
file was changed later, or is that of another node.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from dlm.node.facts import doubt_text
from dlm.node.locks.losses import LOST, RecentLosses
from dlm.node.lockspaces.access import other_owners, without_room
from dlm.node.operators.restart_size import full_restart_warnings, restart_warnings
from dlm.table.copies.lease import leases_of
from dlm.table.lockspace_options import ANSWERS, Options
from vsync.helpers.text import as_word, duration, shell_words
from vsync.quorum.counted_node_list import node_list_of
from vsync.types.status.node import ServiceFinding
from vsync.types.status.problem import Problem

if TYPE_CHECKING:
    from dlm.node.node import LockNode


KEEP_LEASES = 4  #: a move needs two for the silence of the former node, one for the grace period, and some spare
LEASES, OPTIONS, AGENTS = EVENTS = "dlm.leases_differ", "dlm.options_differ", "dlm.no_fence_agent"
_ACCEPT = "vsync recover"
_REMEDIES = {
    "leases_differ": "set the same lease_ms in all configuration files, and restart the nodes one at a time",
    "no_fence_agent": "add [dlm.fencing.NODE] to the configuration files, and restart the nodes one at a time",
}


def notices(service: LockNode) -> dict[str, str]:
    """Return all that there is to correct now, by the name of the event for the log."""
    return {event: "; ".join(map(str, problems)) for event, problems in _problems(service).items() if problems}


def _problems(service: LockNode) -> dict[str, list[Problem]]:
    found = {}
    if service.last_view is not None:
        entries, node_list = service.last_view.entries, node_list_of(service.last_view.entries)
        lease_is_from_file = node_list is None or not node_list.is_managed
        if lease_is_from_file and (text := leases_of(entries.values()).notice(service.host.config.name)):
            found[LEASES] = [Problem("leases_differ", text)]
    if service.replica.complete:
        owners = other_owners(service.configured, service.table.spaces)
        missing = without_room(service.configured, service.table.spaces)
        found[OPTIONS] = [*owners, *missing, *_other_options(service)]
        wanting = [space.name for space in service.table.spaces if space.options.fencing]
        if text := without_agent(wanting, service.fencing.uncovered_by_all()):
            found[AGENTS] = [Problem("no_fence_agent", text)]
    return found


def findings(service: LockNode) -> list[ServiceFinding]:
    """Return the same for ``vsync check``, whether locks were lost or are at risk, and whether all are refused."""
    rows = [_finding("warning", problem) for problems in _problems(service).values() for problem in problems]
    quorum = service.host.config.quorum
    if not quorum.excludes and (nodes := ", ".join(service.fencing.uncovered())):
        cause = f"all locks are refused: policy {quorum.policy} needs STONITH, and there is no agent for {nodes}"
        rows.append(_finding("critical", Problem("no_fence_agent", cause)))
    if service.replica.complete and (doubt := service.table.facts.doubt):
        cause = f"{doubt_text(doubt)}; jobs and counters are refused until you have checked them"
        problem = Problem("facts_outdated", cause, _ACCEPT)
        rows.append({**_finding("critical", problem), "check": "locks", "command": _ACCEPT})
    timing = service.host.config.timing
    if 0 < service.replica.keep.setting < KEEP_LEASES * timing.lease:
        cause = f"[timing] keep_ms = {timing.keep // 1000} is too short for clients to fail over from a silent node"
        remedy = f"vsync config set timing.keep_ms={(KEEP_LEASES + 1) * timing.lease // 1000}"
        rows.append({**_finding("warning", Problem("keep_too_short", cause, remedy)), "command": remedy})
    rows += _lost("programs at this node", service.losses.here, service.replica.now)
    rows += _lost("programs in the cluster", service.losses.elsewhere, service.replica.now)
    rows += service.memory.findings()
    replica, sessions = service.replica, service.sessions
    return rows + (restart_warnings(replica, sessions) or full_restart_warnings(replica, sessions))


def _lost(who: str, recent: RecentLosses, now: int) -> list[ServiceFinding]:
    """Every user can read the status, so this names no lock."""
    counts = recent.counts(now)
    if not counts:
        return []
    locks = f"{counts.total()} locks" if counts.total() > 1 else "a lock"
    causes = ", ".join(f"{why} ({count})" if len(counts) > 1 else why for why, count in counts.most_common())
    cause = f"{who} have lost {locks}, most recently {duration(now - recent.last_at)} ago: {causes}"
    remedy = f"check that their work was finished or repeated; {LOST} in the log names programs and locks"
    return [{"level": "warning", "code": "locks_lost", "cause": cause, "check": "locks", "remedy": remedy}]


def _finding(level: str, problem: Problem) -> ServiceFinding:
    check = "fencing" if problem.code == "no_fence_agent" else "configuration"
    remedy = problem.hint or _REMEDIES[problem.code]
    return {"level": level, "code": problem.code, "cause": problem.cause, "check": check, "remedy": remedy}


def _other_options(service: LockNode) -> Iterator[Problem]:
    """What this node's file sets for lockspaces, and is not in force. The options that it omits are stored."""
    for name in service.configured.names:
        space = service.table.spaces.get(name)
        if space is None:
            continue
        rows = list(_differences(space.options.changed(service.configured.changes(name)), space.options))
        if rows:
            file, force = (", ".join(f"{row[0]} = {row[at]}" for row in rows) for at in (1, 2))
            command = "dlm space set " + shell_words(name, " ".join(row[3] for row in rows))
            differs = f"lockspace {as_word(name)} has {force}, but this node's configuration says {file}"
            yield Problem(
                "lockspace_options_differ", differs, f"{command}, or correct the file and restart this node"
            )


def _differences(file: Options, force: Options) -> Iterator[tuple[str, Any, Any, str]]:
    """Return the key, both values, and the argument of ``dlm space set`` for that of the file."""
    if file.stable != force.stable and file.settles != force.settles:
        yield "answer", ANSWERS[file.stable], ANSWERS[force.stable], f"--answer {ANSWERS[file.stable]}"
    if file.lock_delay_ms != force.lock_delay_ms:
        yield "lock_delay_ms", file.lock_delay_ms, force.lock_delay_ms, f"--lock-delay {file.lock_delay_ms}ms"
    for key in ("fencing", "recovery"):
        wanted = getattr(file, key)
        if wanted != getattr(force, key):
            yield key, str(wanted).lower(), str(not wanted).lower(), f"--{'' if wanted else 'no-'}{key}"


def without_agent(spaces: Sequence[str], nodes: Sequence[str]) -> str:
    """Return what is wrong if these lockspaces want fencing, and these nodes have no agent."""
    if not spaces or not nodes:
        return ""
    return (
        f"lockspace {as_word(spaces[0])} requires STONITH, but there is no agent for {', '.join(nodes)} in "
        "[dlm.fencing]: if such a node fails, its locks stay blocked until an operator confirms that it is down "
        "(dlm fence-ack)"
    )
