"""Finds the state of this host from its files, its daemon and the other nodes. It changes nothing."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import chain

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.lifecycle import Action, Command, HostState, Names, decide
from vsync.cluster.management.member_calls import Answer, ask_nodes, runs_elsewhere
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon
from vsync.config.addresses import is_local, listening
from vsync.config.file import listed_node, listen_addresses
from vsync.errors import ConfigError
from vsync.ring.membership.peers import names_successor
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import record_of
from vsync.transport.address import may_be_elsewhere
from vsync.transport.host_names import HostNames
from vsync.types.node_list import NodeList, Peer, parse_address


@dataclass(frozen=True, slots=True)
class Host:
    """What is known about this host."""

    state: HostState
    names: Names
    stored: StoredNode | None = None
    added: int = 0  #: ``NodeList.added_in`` of its node, which tells it from a successor
    answers: tuple[Answer, ...] = ()  #: of the other nodes that were reached
    is_only_node: bool = False

    @property
    def members(self) -> list[Answer]:
        """The answers that come from a primary view."""
        return [answer for answer in self.answers if answer.primary]

    def decide(self, command: Command) -> Action:
        """Return what the command does here. Raises ``ConfigError`` if it is refused."""
        return decide(command, self.state, self.names)


def survey(place: Place, new_addresses: Sequence[str] = (), ask: bool = True, is_start: bool = False) -> Host:
    """Raises ``VsyncError`` if the configuration or the key store cannot be read.

    The state is never ``FOREIGN`` or ``REBUILT``: only a command knows which cluster and which port it is about.
    ``new_addresses`` are those of a move. Nodes may answer there already.
    Without ``ask`` nothing is sent, so a removed or cloned host may not be recognised as such.
    ``is_start``: the same applies if the name server is slow, because the daemon checks again.
    """
    names = Names(config=str(place.config), state_dir=str(place.state_dir), option=place.option)
    stored = place.stored()
    if stored is None:
        if listed := node_of_file(place):
            return Host(HostState.HAND_WRITTEN, names._replace(cluster=listed[0], node=listed[1].name))
        if place.has_seeds:
            return Host(HostState.WAITING, names)
        return Host(HostState.WIPED if place.config.exists() else HostState.NEW, names)
    record = record_of(place.state_dir, stored)
    newest = record.node_list or stored.node_list
    own_list = newest if newest.peer(stored.node) else stored.node_list
    others = [address for peer in newest.peers if peer.node != stored.node for address in peer.addresses]
    ask = ask and not (is_start and HostNames().are_silent([*stored.own.addresses, *others]))
    answers = ask_nodes(stored, [*others, *new_addresses] if ask else [])
    host = Host(
        HostState.STOPPED,
        names._replace(cluster=stored.cluster, node=stored.own.name, address=stored.own.addresses[0]),
        stored,
        own_list.added_in(stored.node) or 0,
        tuple(answer for answer in answers if answer.node != stored.node),
        is_only_node=not others,
    )
    removal = _removal(host, stored.own, record, newest)
    return replace(host, state=removal or _state_of_node(place, host, stored, record, ask))


def _removal(host: Host, own: Peer, record: StateRecord, known: NodeList) -> HostState | None:
    """Members know better than the record, because a removed node can be added again."""
    lists = [answer.node_list for answer in host.members]
    added_later = [each for each in lists if (each.added_in(own.node) or 0) > host.added]
    if any(own.node in each.removed_ids for each in lists):
        return HostState.REMOVED
    if any(names_successor(each, own, known) for each in added_later):
        return HostState.REPLACED
    if record.tells_removal_of(own.node) and not added_later:
        return HostState.REMOVED if own.node in known.removed_ids else HostState.REPLACED
    return None


def _state_of_node(place: Place, host: Host, stored: StoredNode, record: StateRecord, ask: bool) -> HostState:
    listen = listen_addresses(str(place.config)) if place.config.exists() else ()
    names = HostNames()
    own = stored.own.addresses if ask else names.resolve(stored.own.addresses)
    has_address = any(map(is_local, chain(listen, own))) or bool(names.skipped)
    is_running = Daemon(place).is_running()
    would_answer_itself = has_address and is_running
    may_be_clone = ask and not would_answer_itself and may_be_elsewhere(listen, stored.own)
    if may_be_clone and runs_elsewhere(stored, host.answers):
        return HostState.CLONED
    if not place.config.exists():
        if stored.invitation:
            return HostState.JOINING
        if record.node_list is None:
            return HostState.INITIALIZING
    if not has_address:
        return HostState.RENUMBERED
    return HostState.MEMBER if is_running else HostState.STOPPED


# -- own identity ----------------------------------------------------------------------------------------------
# Which node this host is already.


def node_of_file(place: Place) -> tuple[str, Peer] | None:
    """Return cluster and node of a configuration that lists the nodes. Raises ``ConfigError``."""
    return listed_node(str(place.config)) if place.config.exists() else None


def own_listen(place: Place, listen: Sequence[str], addresses: Sequence[str]) -> tuple[str, ...]:
    """Return ``[node] listen`` of the file, or else of the options. Raises ``ConfigError`` if they disagree."""
    wanted = listening(listen, addresses)
    in_file = listen_addresses(str(place.config)) if place.config.exists() else wanted
    if wanted not in ((), in_file):
        raise ConfigError(f"{place.config} already exists; set listen under [node] in that file, and omit --listen")
    return in_file


def check_unchanged(own: Peer, name: str, addresses: Sequence[str], option: str = "") -> None:
    """Raise ``ConfigError`` if the options ask for another node than this one."""
    spellings = {text for each in own.addresses for text in (each, each.rpartition(":")[0], parse_address(each)[0])}
    if name not in ("", own.name) or not set(addresses) <= spellings:
        raise ConfigError(
            f"this host is already node {own.name} at {', '.join(own.addresses)}; omit --name and --address, or "
            f"change them with vsync nodes set {own.name} --name NAME and vsync move --address ADDRESS{option}"
        )
