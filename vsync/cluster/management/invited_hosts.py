"""Decides what becomes of a host that shows an invitation.

Its node enters the node list in the same change that binds the invitation to it. So an invitation gives one node,
and a host that asks again gets the same one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NoReturn

from vsync.cluster.keystore.contents import Invited, KeyStore
from vsync.cluster.lifecycle import Command, HostState, Names, refusal
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import Due
from vsync.quorum.node_changes import Change
from vsync.types.node_list import NodeList, Peer

_NEW = "run vsync invite on a member to get a new invitation"
NOT_VALID = f"the invitation is not valid: it has expired, or the cluster key has been changed; {_NEW}"


def time_text(seconds: int) -> str:
    """Return a time of the wall clock for people."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def invited(store: KeyStore, number: bytes) -> Invited | None:
    """Return the row of the invitation with this number."""
    return next((row for row in store.invitations if row.number == number), None)


def admit(standing: Standing, store: KeyStore, cluster: str, host: Mapping[str, Any], now: float) -> Draft | None:
    """Return the change that the ``host`` needs, or ``None`` if it has been made. Raises ``RequestFailed``.

    ``host`` has the arguments of the request ``join``, whose secret is checked already.
    """
    node_list, proof = standing.node_list, hashlib.sha256(host["host"]).digest()
    row = _valid(invited(store, host["number"]), proof, now)
    if row.host:
        old = node_list.peer(row.node)
        if old is None or node_list.added_in(row.node) != row.added:
            _refuse(f"the node that joined with this invitation has been removed or replaced; {_NEW}")
        if old.addresses[: len(host["addresses"])] == tuple(host["addresses"]):
            return None
    else:
        _check_past(host, row, node_list, store, cluster)
        old = node_list.peer(row.replaces)
        if row.replaces and old is None:
            _refuse(f"the node that this invitation replaces has been removed; {_NEW}")
        if row.replaces and 0 < row.added < (node_list.added_in(row.replaces) or 0):
            _refuse(f"the machine that this invitation replaces has already been replaced; {_NEW}")
    _check_place(host, old, standing)
    check_quorum_lasts(standing, old.node if old else 0)
    node = old.node if old else max((*node_list.nodes, *node_list.removed_ids)) + 1
    # Only a single vote can be taken and given back by one change each, and not with the tie-breaker.
    breaks_ties = node_list.settings is not None and node_list.settings.quorum.auto_tie_breaker
    votes = old.votes if old and (old.votes > 1 or breaks_ties) else 0
    store = store.updated(node_list)
    due = store.due
    gets = row.votes if old is None else next((each.gets for each in due if each.node == node), old.votes)
    if old is None and not gets and (autopilot := store.autopilot) is not None and autopilot.voters:
        # A vote that an operator gives it later is no surplus.
        store = replace(store, autopilot=replace(autopilot, manual=(*autopilot.manual, node)))
    added = node_list.version + 1
    bound = row._replace(host=proof, node=node, added=added)
    after = replace(
        store,
        invitations=tuple(bound if each == row else _dated(each, node_list) for each in store.invitations),
        due=(*(each for each in due if each.node != node), *([Due(node, added, votes, gets)] * (votes != gets))),
    )
    return Draft(after, Change("replace" if old else "add", node, host["name"], tuple(host["addresses"]), votes))


def check_quorum_lasts(standing: Standing, replaces: int) -> None:
    """Raise ``RequestFailed`` if a join would cost the quorum: a new member ends an override, and has no vote."""
    settings = standing.node_list.settings
    counts_absent_nodes = settings is None or settings.quorum.policy == "majority"
    absent = [peer for peer in standing.absent if peer.votes]
    absent_votes = sum(peer.votes for peer in absent if peer.node != replaces or peer.votes > 1)
    present_votes = sum(peer.votes for peer in standing.members)
    if standing.overridden and counts_absent_nodes and present_votes <= absent_votes:
        steps = [] if present_votes else [f"vsync nodes set {standing.members[0].name} --votes 1"]
        steps += [f"vsync nodes remove {peer.name}" for peer in absent]
        _refuse(
            "the quorum depends on an override, which a new member would cancel; "
            f"first run {' and '.join(steps)}, and then vsync invite without --replace"
        )


def _dated(row: Invited, node_list: NodeList) -> Invited:
    """A stored invitation may lack the version of the node list."""
    return row._replace(added=node_list.version) if row.replaces and not row.added else row


def _valid(row: Invited | None, proof: bytes, now: float) -> Invited:
    if row is None:
        _refuse(NOT_VALID)
    if row.revoked:
        _refuse(f"the invitation has been revoked; {_NEW}")
    if row.host not in (b"", proof):
        _refuse(f"the invitation has already been used by another host; {_NEW}")
    if now >= row.expires:
        again = ", with --replace and the name of this node" if row.host else ""
        _refuse(f"the invitation expired at {time_text(row.expires)}; {_NEW}{again}")
    return row


def _check_past(host: Mapping[str, Any], row: Invited, node_list: NodeList, store: KeyStore, cluster: str) -> None:
    """The host may have been a node. Its key store gives the cluster as bytes, a file by hand as a name."""
    if host["cluster"] not in (b"", store.cluster, cluster):
        raise RequestFailed("other_cluster", refusal(Command.JOIN, HostState.FOREIGN, Names()))
    added = node_list.added_in(host["was"])
    is_replaced = host.get("added", added) != added  # a host with a static configuration does not say
    was = None if is_replaced else node_list.peer(host["was"])
    if was is not None and row.replaces != was.node:
        _refuse(
            f"this host is already node {was.name}; to let it join again, use vsync invite --replace {was.name}"
        )
    if was is None and host["was"] and isinstance(host["cluster"], str):
        _refuse("this host is configured as a node that is not in the cluster; run vsync leave --force")


def _check_place(host: Mapping[str, Any], old: Peer | None, standing: Standing) -> None:
    peers = standing.node_list.peers
    if old is not None and old.node in standing.present:
        _refuse(f"node {old.name} is still a member, so it cannot be replaced; stop its vsyncd first")
    if len(host["addresses"]) != len(peers[0].addresses):
        like = ", ".join(peers[0].addresses)
        _refuse(f"specify one --address for each network of the cluster, in the same order as {like}")
    for peer in (peer for peer in peers if peer != old):
        instead = f"or use vsync invite --replace {peer.name} if this host takes its place"
        if peer.name == host["name"]:
            _refuse(f"the cluster already has a node {peer.name}; choose a different --name, {instead}")
        if taken := set(peer.addresses) & set(host["addresses"]):
            text = f"{min(taken)} is the address of node {peer.name}; choose a different --address, {instead}"
            raise RequestFailed("address_taken", text)


def _refuse(text: str) -> NoReturn:
    raise RequestFailed("refused", text)
