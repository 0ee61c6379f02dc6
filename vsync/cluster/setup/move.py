"""``vsync move``: gives nodes new addresses. After an interruption the same command continues.

If other nodes have a quorum, they order the change. In any case it is written into this node's files. That is safe
without a quorum, because votes are counted by node ids and stored views, and never by addresses.

A running node that moves alone must have the change ordered, if the other nodes can have a quorum without it.
Otherwise hosts that move simultaneously would each write only their own new address, and never meet again.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.lifecycle import Command, HostState, refusal
from vsync.cluster.management.changes import PATIENCE_S, persist
from vsync.cluster.management.member_calls import ask_nodes, call_as_node, runs_elsewhere
from vsync.cluster.setup.host_survey import Host, node_of_file, survey
from vsync.cluster.setup.place import Place, writing
from vsync.cluster.setup.service import Daemon, NotReady, Status
from vsync.config.addresses import check_local, check_ports, is_local, is_loopback, with_port
from vsync.config.file import listen_addresses, load
from vsync.config.toml import read_toml
from vsync.errors import ConfigError, RequestFailed, VsyncError
from vsync.helpers.files import replace_file
from vsync.helpers.url import host_and_port, host_text
from vsync.transport.config import check_addresses
from vsync.types.node_list import MAX_BYTES, Moves, NodeList, parse_address

THIS_NODE = ""  #: in the place of a name
START_S = 60.0  #: until the daemon answers
ORDER_S = 2.0  #: how long a stopped node waits for a primary view; the others may be waiting for this node, too

Wishes = Mapping[str, Sequence[str]]  #: by name or id of a node: ``HOST[:PORT]`` for each link


class Moved(NamedTuple):
    """What has happened."""

    node: str  #: the name of this host's
    addresses: dict[str, tuple[str, ...]]  #: the wishes in full, by name
    remaining: list[str]  #: nodes that have not moved, because they are members at their old addresses


def move(place: Place, wishes: Wishes) -> Moved:
    """Return when the daemon runs with the new addresses, with or without a quorum. Raises ``VsyncError``."""
    host = survey(place, _likely_addresses(place.stored(), wishes))
    host.decide(Command.MOVE)
    stored, daemon = host.stored, Daemon(place)
    assert stored is not None
    known = host.members[0].node_list if host.members else stored.node_list
    moves = _resolve(known, stored.node, wishes)
    _check(place, stored, known.moved(moves))
    _check_loopback(known, moves)
    was_running = daemon.is_running()
    moves_alone = set(moves) == {stored.node}
    needs_order = False
    if moves_alone and host.state is HostState.MEMBER:
        status = daemon.wait(lambda status: "", START_S)
        needs_order = _of_status(status)[stored.node] != moves[stored.node] and _can_order(known, stored.node)
        _check_quorum_stays(place, status, moves[stored.node])
    if needs_order and not host.members:
        raise _not_ordered(host)
    try:
        result = _apply(place, host, known, moves, needs_order)
    except VsyncError:
        if was_running:
            with contextlib.suppress(VsyncError):
                daemon.start(enable=False)
                daemon.wait(lambda status: "", START_S)  # a repeated command must not find a stopped node
        raise
    daemon.start(enable=False)
    daemon.wait(lambda status: "", START_S)
    named = [peer for peer in known.peers if peer.node in moves]
    remaining = [peer.name for peer in named if result.get(peer.node) != moves[peer.node]]
    return Moved(host.names.node, {peer.name: moves[peer.node] for peer in named}, remaining)


def _apply(place: Place, host: Host, known: NodeList, moves: Moves, needs_order: bool) -> Moves:
    """Return the addresses that the nodes have now. The daemon is stopped only if that is necessary."""
    stored, daemon = host.stored, Daemon(place)
    assert stored is not None
    wanted = _by_node(known.moved(moves))
    listen = MovedConfig(place.config, stored, wanted).listen
    if _addresses_in_use(daemon).get(stored.node) != wanted[stored.node]:
        daemon.stop()
        may_be_unnoticed_clone = host.state is not HostState.RENUMBERED  # such as one that listens at 0.0.0.0
        if may_be_unnoticed_clone and runs_elsewhere(stored, host.answers):
            raise ConfigError(refusal(Command.MOVE, HostState.CLONED, host.names))
        for address in listen:
            if address not in _listened_at(place, stored):
                check_ports(address)
    asked = [*(answer.address for answer in host.answers), *(listen if daemon.is_running() else ())]
    end = time.monotonic() + ORDER_S
    while (agreed := persist(lambda: _ask_members(host, asked, moves))) is None and needs_order:
        if time.monotonic() >= end:
            raise _not_ordered(host)
        time.sleep(ORDER_S / 10)
    result = wanted if agreed is None else _by_node(agreed)
    MovedConfig(place.config, stored, result).write()
    if not daemon.is_running() or not _learns(daemon, result, is_ordered=agreed is not None):
        daemon.stop()
        place.write_moves(stored, result)
    return result


def _can_order(node_list: NodeList, own: int) -> bool:
    """True if the other nodes can form a primary view by themselves. Under ``manual`` that takes an operator."""
    total = sum(node_list.votes.values())
    return node_list.word is None and 2 * (total - node_list.votes.get(own, 0)) > total


def _not_ordered(host: Host) -> ConfigError:
    return ConfigError(
        f"node {host.names.node} keeps its address, because no other node with a quorum responds on its join port; "
        "move one node at a time, or run vsync move with NODE=ADDRESS for all nodes on every host; "
        f"to move anyway, run vsync stop --force{host.names.option} and repeat the command"
    )


def _ask_members(host: Host, addresses: Sequence[str], moves: Moves) -> NodeList | None:
    """Have a primary view order the moves, and return its new list; ``None`` if no such view answers."""
    stored = host.stored
    assert stored is not None
    member = next((answer for answer in ask_nodes(stored, addresses) if answer.primary), None)
    if member is None:
        return None
    before = member.node_list
    after = before.moved({node: new for node, new in moves.items() if node not in member.present})
    is_held_back = after.moved(moves).peer(stored.node) != after.peer(stored.node)
    if is_held_back:  # the members have not noticed this daemon's end yet, or the node runs elsewhere
        raise RequestFailed("busy", refusal(Command.MOVE, HostState.CLONED, host.names))
    if clash := _clash(after):
        raise RequestFailed("busy", f"{clash}, because one of them is still a member; stop it first")
    if after != before:
        request = {"node": stored.node, "added": host.added, "after": before.digest, "addresses": after.addresses}
        call_as_node(stored, member.address, "move", request, PATIENCE_S)
    return after


def _learns(daemon: Daemon, addresses: Moves, is_ordered: bool) -> bool:
    """True if the running daemon has these addresses, or gets them from the members."""

    def lacks(status: Status) -> str:
        has_seen_order = is_ordered and status["view"] is not None and status["view"]["primary"]
        return "" if has_seen_order or _of_status(status) == addresses else "it has old addresses"

    try:
        daemon.wait(lacks, PATIENCE_S if is_ordered else 0)
    except NotReady:
        return False
    return True


def _addresses_in_use(daemon: Daemon) -> Moves:
    status = daemon.first_status(START_S) if daemon.is_running() else None
    return _of_status(status) if status else {}


def _of_status(status: Status) -> Moves:
    return {row["id"]: tuple(row["address"].split(", ")) for row in status["nodes"]}


def _by_node(node_list: NodeList) -> Moves:
    return {peer.node: peer.addresses for peer in node_list.peers}


def _listened_at(place: Place, stored: StoredNode) -> tuple[str, ...]:
    return *listen_addresses(str(place.config)), *stored.own.addresses


def _likely_addresses(stored: StoredNode | None, wishes: Wishes) -> list[str]:
    """Return where nodes may answer already. This node may not know all of them, or their ports."""
    known_ports = {parse_address(address)[1] for address in stored.node_list.addresses} if stored else set()
    texts = [text for each in wishes.values() for text in each]
    return [with_port(text, port) for text in texts for port in sorted(known_ports)]


def _resolve(known: NodeList, own: int, wishes: Wishes) -> Moves:
    """An address without a port keeps the one that it had."""
    peers = {str(peer.node): peer for peer in known.peers} | {peer.name: peer for peer in known.peers}
    moves: dict[int, tuple[str, ...]] = {}
    for name, texts in wishes.items():
        peer = known.peer(own) if name == THIS_NODE else peers.get(name)
        if peer is None:
            names = ", ".join(each.name for each in known.peers)
            raise ConfigError(
                f"node {name!r} is not in this host's node list ({names}); correct the name, or omit it"
            )
        if peer.node in moves:
            raise ConfigError(f"node {peer.name} is named twice; specify its addresses once")
        if len(texts) != len(peer.addresses):
            order = ", ".join(peer.addresses)
            raise ConfigError(f"node {peer.name} needs one address for each network, in the same order as {order}")
        pairs = zip(texts, peer.addresses, strict=True)
        moves[peer.node] = tuple(with_port(text, parse_address(old)[1]) for text, old in pairs)
    return moves


def _check(place: Place, stored: StoredNode, after: NodeList) -> None:
    """Refuse what can be refused before the daemon is stopped."""
    if clash := _clash(after):
        raise ConfigError(
            f"{clash}; choose a different address, or move both with vsync move NODE=ADDRESS NODE=ADDRESS"
        )
    if len(after.packed) > MAX_BYTES:
        raise ConfigError("the node list has no room for these addresses; choose shorter ones")
    settings = load(place.config, stored.node if node_of_file(place) else None)
    check_addresses(replace(settings.cluster, peers=after.peers), replace(settings.transport, listen=()))
    listen = MovedConfig(place.config, stored, _by_node(after)).listen
    for address in listen:
        if address not in _listened_at(place, stored):
            check_local(address)
    if not any(map(is_local, listen)):
        raise ConfigError(
            f"this host does not have {listen[0]}; specify its new address as {stored.own.name}=ADDRESS"
        )


def _check_loopback(known: NodeList, moves: Moves) -> None:
    """Refuse a new loopback address, unless all nodes have one on that link."""
    for link in zip(*(peer.addresses for peer in known.moved(moves).peers), strict=False):
        new = [address for address in link if address not in known.addresses and is_loopback(address)]
        if new and not all(map(is_loopback, link)):
            raise ConfigError(
                f"{new[0]} is a loopback address here, which other hosts cannot reach; "
                "specify an IP address in the network of the cluster"
            )


def _check_quorum_stays(place: Place, status: Status, wanted: tuple[str, ...]) -> None:
    """Refuse to end a working quorum that the absent voters could preserve."""
    own = next(row for row in status["nodes"] if row["id"] == status["node"]["id"])
    is_primary = status["view"] is not None and status["view"]["primary"]
    if not is_primary or not own["votes"] or _of_status(status)[own["id"]] == wanted:
        return
    others = [row for row in status["nodes"] if row is not own]
    other_votes = sum(row["votes"] for row in others)
    present_votes = sum(row["votes"] for row in others if row["member"])
    majority = (other_votes + own["votes"]) // 2 + 1
    if present_votes < majority <= other_votes:
        absent = ", ".join(row["name"] for row in others if row["votes"] and not row["member"])
        raise ConfigError(
            f"the other members have no majority without this node, so locks may be lost; first start {absent}; "
            f"to move anyway, run vsync stop --force{place.option} and repeat the command"
        )


def _clash(node_list: NodeList) -> str:
    """Say which address would be used twice, if any."""
    users: dict[str, str] = {}
    for peer in node_list.peers:
        for address in peer.addresses:
            if address in users:
                return f"{address} would be the address of both {users[address]} and {peer.name}"
            users[address] = peer.name
    return ""


# -- moved config ----------------------------------------------------------------------------------------------
# Changes the addresses in a configuration file, and keeps its comments and layout.
#
# ``init`` and ``join`` write no address there. But the file of an adopted node may still have ``[[nodes]]``, and
# any file may have ``listen`` under ``[node]`` or ``[remote]``.


class MovedConfig:
    """The file as it will be after the ``moves``. The constructor writes nothing. Raises ``ConfigError``."""

    def __init__(self, path: Path, stored: StoredNode, moves: Moves) -> None:
        self._path = path.resolve()
        tables = read_toml(str(path))
        old, new = stored.own.addresses, moves.get(stored.node, stored.own.addresses)
        listen = listen_addresses(str(path))
        own = [text for text in (*listen, tables.get("remote", {}).get("listen")) if text]
        texts = {text: _following(text, old, new) for text in own}
        if tables.get("nodes"):
            texts |= _of_listed_nodes(path, stored.node, moves)
        self._texts = {old.encode(): new.encode() for old, new in texts.items() if old != new}
        #: Where the node will listen, for each link.
        self.listen = (*(texts[text] for text in listen[: len(new)]), *new[len(listen) :])

    def write(self) -> None:
        """Replace the file if it has an old address."""
        if not self._texts:
            return
        quoted = re.compile(rb"""(?<=["'])(?:%b)(?=["'])""" % b"|".join(map(re.escape, self._texts)))
        with writing(self._path):
            before = self._path.stat()
            text = quoted.sub(lambda found: self._texts[found[0]], self._path.read_bytes())
            replace_file(self._path, text, stat.S_IMODE(before.st_mode))
            if os.geteuid() == 0:
                os.chown(self._path, before.st_uid, before.st_gid)


def _following(text: str, old: Sequence[str], new: Sequence[str]) -> str:
    """Return a ``listen`` address after the move. It follows the node's address if it has the same host."""
    moved = dict(zip(old, new, strict=False))
    hosts = {host_and_port(before)[0]: host_and_port(after)[0] for before, after in moved.items()}
    host, port = host_and_port(text)
    return moved.get(text) or (text if hosts.get(host, host) == host else host_text(hosts[host], port))


def _of_listed_nodes(path: Path, node: int, moves: Moves) -> dict[str, str]:
    before = NodeList.of_file(load(path, node).cluster.peers)
    texts = dict(zip(before.addresses, before.moved(moves).addresses, strict=True))
    if len(set(texts.values())) < len(texts):
        raise ConfigError(
            f"[[nodes]] in {path} is out of date and no longer needed; delete those entries, and repeat the command"
        )
    return texts
