"""Why this node defers replies: one record for each reason, the most important first.

A record has ``for`` (one of ``FOR``), ``node`` (the node that it is about, or ``None``), ``nodes``, ``space``
(``None``: all lockspaces), ``since_us`` and ``until_us`` (µs ago, and from now; ``None``: not known), ``text``, and
``remedy``: what can be done about it. ``vsync status``, ``dlm show --why`` and ``dlm ls`` print the same records.
"""

from __future__ import annotations

from collections.abc import Iterator

from dlm.node.locks.deferred_replies import known_here
from dlm.node.node import LockNode
from dlm.table.failures import EVERYWHERE, Failure
from dlm.table.lockspace_options import DELAY, FENCING, RECOVERY
from dlm.table.messages import split_key
from vsync.helpers.text import as_word, shell_words
from vsync.store.store import REPAIR_US
from vsync.types.status.node import WaitReason

FOR = (
    "quorum", "catch-up", "transfer", "lease", "leaving", "draining", "horizon", "fencing", "recovery", "delay",
    "disks", "stable",
)  # fmt: skip


def records(service: LockNode, space: str | None = None, key: bytes | None = None) -> list[WaitReason]:
    """All of them; or those that concern a lockspace, or one name."""
    space = split_key(key)[0] if key is not None else space
    failures = service.table.failures
    waiting = failures.blocking(key) if key is not None else [each for each in failures.all if each.affects_any]
    wanted = [each for each in waiting if space is None or each.space in (space, EVERYWHERE)]
    found = [*_node(service), *_grace_period(service, key), *_fencing(service, wanted), *_recovery(service, wanted)]
    found += [*_former_holders(service, key), *_delay(service, wanted), *_disks(service, key)]
    return [*found, *_stable(service, key)]


def _node(service: LockNode) -> Iterator[WaitReason]:
    """What this node lacks."""
    lease = service.replica.lease
    since, state = service.replica.now - lease.entered, service.replica.state.value
    if state == "no quorum":
        absent = ", ".join(_absent(service)) or "none"
        remedy = f"start the missing nodes ({absent}); if they are running, vsync check says why they are missing"
        text = f"no quorum for {_span(since)}: this node is not in a primary view, so it grants no locks"
        yield _row("quorum", text, remedy, since)
    elif state == "catching up":
        text = f"catching up for {_span(since)}: this node is still receiving the messages that it missed"
        yield _row("catch-up", text, "no action needed: the other nodes are sending them", since)
    elif service.store.waits_for_copies:
        text = f"no lock table for {_span(since)}: it was lost, and too few members have a copy of its facts"
        remedy = (
            f"start the missing nodes ({', '.join(_absent(service))}); if they are gone: vsync bootstrap --override"
        )
        yield _row("quorum", text, remedy, since)
    elif state == "joining":
        text = f"joining for {_span(since)}: this node is still receiving the lock table"
        yield _row("transfer", text, "no action needed: the other nodes are sending it", since)
    elif service.replica.now >= lease.deadline and not service.stop.is_leaving:
        since = service.replica.now - max(lease.deadline, lease.entered)
        text = f"no lease for {_span(since)}: this node has no contact with the ring, so grants are delayed"
        yield _row("lease", text, "see vsync status: a member does not respond, or this host is overloaded", since)
    if service.stop.is_leaving:
        yield _row("leaving", "this node is leaving the cluster: no new locks", "use another node")
    elif drain := service.drain.status():
        text = f"draining for {_span(drain['since_us'])}, requested by {drain['by']}: this node grants no new locks"
        yield _row("draining", text, "restart vsyncd as planned, or: vsync drain --undo", drain["since_us"])
    elif service.replica.paused and state == "running":
        names = ", ".join(sorted(service.host.config.name(each.node) for each in service.full_stop.stopping))
        text = f"no new locks, because the stop of {names} will take the quorum; held locks are being kept"
        yield _row("quorum", text, "start enough nodes for a quorum within the keep time")


def _grace_period(service: LockNode, key: bytes | None) -> Iterator[WaitReason]:
    """The leases of nodes that vanished."""
    lease, left = service.replica.lease, service.replica.lease.grace_until - service.replica.now
    if left <= 0 or (key is not None and known_here(service.replica, key)):
        return
    nodes = sorted(lease.vanished)
    names = ", ".join(map(service.host.config.name, nodes))
    who = f"node{'s' if len(nodes) > 1 else ''} {names} vanished" if nodes else lease.why
    cause = service.replica.keep.reason_to_wait or who
    text = f"grants wait for the grace period because {cause}: {left / 1e6:.1f} s left"
    row = _row("horizon", text, "no action needed", service.replica.now - lease.grace_since, left)
    yield {**row, "nodes": nodes, "node": nodes[0] if len(nodes) == 1 else None}


def _former_holders(service: LockNode, key: bytes | None) -> Iterator[WaitReason]:
    """The leases of clients whose lockspace may have been released by force."""
    former = service.replica.former_holders
    if former.waits and (key is None or former.may_hold(key)):
        left = former.left(service.replica.now)
        text = f"grants in some lockspaces wait until previous holders' leases expire: {left / 1e6:.1f} s left"
        yield _row("horizon", text, "no action needed", None, left)


def _fencing(service: LockNode, failures: list[Failure]) -> Iterator[WaitReason]:
    """One for each life, however many lockspaces want it."""
    for member in sorted({each.member for each in failures if each.needs & FENCING}):
        mine = [each for each in failures if each.member == member and each.needs & FENCING]
        since = service.replica.now - min(each.since for each in mine)
        name, row = service.host.config.name(member.node), service.fencing.row(member)
        text = f"waiting for STONITH of node {name} for {_span(since)}; {service.fencing.words(member)}"
        remedy = f"if the node is certainly down: dlm fence-ack {name}"
        if row["actor"] is None:
            remedy = f"configure a fence agent, [dlm.fencing.{name}], on another node; or {remedy}"
        elif row["exit"] is not None or row["attempts"] or row["given_up"]:
            remedy = f"repair the fence agent or its device; or {remedy}"
        spaces = {each.space for each in mine}
        yield _about(_row("fencing", text, remedy, since), member.node, spaces.pop() if len(spaces) == 1 else None)


def _recovery(service: LockNode, failures: list[Failure]) -> Iterator[WaitReason]:
    for each in failures:
        if each.needs & RECOVERY:
            since, name = service.replica.now - each.since, service.host.config.name(each.node)
            text = f"waiting for recovery of lockspace {as_word(each.space)} from the failure of node {name}"
            later = "" if service.recovery.ready(each) else " (recovery cannot start yet)"
            node = name if name[0].isalpha() else each.node  # the command takes digits for an id
            remedy = f"let the application report its recovery, or: dlm recovered {shell_words(each.space)} {node}"
            row = _row("recovery", f"{text} for {_span(since)}{later}", remedy, since)
            yield _about(row, each.node, each.space)


def _delay(service: LockNode, failures: list[Failure]) -> Iterator[WaitReason]:
    """By this node's clock: the one that decides may have learnt of it a little later."""
    for each in failures:
        if each.needs & DELAY:
            since, left = service.replica.now - each.since, max(0, service.recovery.due(each) - service.replica.now)
            where, name = f"lockspace {as_word(each.space)}", service.host.config.name(each.node)
            text = f"waiting for the lock_delay of {where} after the failure of node {name}"
            command = f"dlm space set {shell_words(each.space, '--lock-delay 0')}"
            remedy = f"wait for the delay to expire, or: {command}"
            row = _row("delay", f"{text} for {_span(since)}: {left / 1e6:.1f} s left", remedy, since, left)
            yield _about(row, each.node, each.space)


def _disks(service: LockNode, key: bytes | None) -> Iterator[WaitReason]:
    """Members whose disks do not keep up, if the others are no quorum. Only calls about facts wait for them."""
    store, deferred = service.store, service.replies.deferred
    is_concerned = key is None or key in service.table.facts.rows or key in service.table.facts.unconfirmed
    is_awaited = store.is_stalled or deferred.unstored or deferred.unstored_writes
    if store.waited_us >= REPAIR_US and is_concerned and is_awaited:
        text = f"job records, counters and changes of lockspaces wait for {store.obstacle()}"
        remedy = "free or repair those disks; ordinary locks are not affected"
        row = _row("disks", f"{text}, for {_span(store.waited_us)}", remedy, store.waited_us)
        nodes = store.lagging()
        yield {**row, "nodes": nodes, "node": nodes[0] if len(nodes) == 1 else None}


def _stable(service: LockNode, key: bytes | None) -> Iterator[WaitReason]:
    """Members that do not keep up."""
    backlog = service.replies.deferred
    waiting = [each for each in backlog.unstable.values() if key is None or each.key == key]
    count = len(waiting) + (len(backlog.writes) if key is None else 0)
    if count:
        since = service.replica.now - backlog.unstable_since
        text = f"{count} {'replies are' if count > 1 else 'reply is'} waiting for confirmation from all members"
        remedy = "this normally takes two token rotations; if it persists, vsync status shows which node is slow"
        yield _row("stable", f"{text}, for {_span(since)}", remedy, since)


def _row(why: str, text: str, remedy: str, since: int | None = None, until: int | None = None) -> WaitReason:
    return {
        "for": why, "node": None, "nodes": [], "space": None, "since_us": since, "until_us": until, "text": text,
        "remedy": remedy,
    }  # fmt: skip


def _about(row: WaitReason, node: int, space: str | None) -> WaitReason:
    return {**row, "node": node, "nodes": [node], "space": None if space == EVERYWHERE else space}


def _absent(service: LockNode) -> list[str]:
    view, config = service.host.view, service.host.config
    present = view.nodes if view is not None else ()
    return [peer.name for peer in config.peers if peer.node not in present]


def _span(us: int) -> str:
    """For people: ``0.3 s``, ``41 s``, ``12 min``, ``3 h``."""
    seconds = max(0, us) / 1e6
    if seconds < 10:
        return f"{seconds:.1f} s"
    for limit, unit, name in ((120, 1, "s"), (7200, 60, "min"), (172_800, 3600, "h")):
        if seconds < limit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds / 86_400:.0f} days"
