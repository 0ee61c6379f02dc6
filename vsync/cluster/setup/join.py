"""``vsync join``: a further node. The host changes nothing that it has before the cluster has admitted it."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.invitation import Invitation
from vsync.cluster.lifecycle import Action, Command, HostState, decide
from vsync.cluster.management.changes import PASSING
from vsync.cluster.management.port_calls import HandshakeFailed, call
from vsync.cluster.setup import readiness
from vsync.cluster.setup.host_survey import Host, check_unchanged, node_of_file, own_listen, survey
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon
from vsync.config import addresses
from vsync.config.file import cluster_name, listen_addresses, transport_name
from vsync.errors import ConfigError, RequestFailed
from vsync.types.node_list import NAME, Peer, parse_address

ANSWER_S = 15.0
AGAIN_S = 0.3
FOREIGN = (
    "the invitation is not for the cluster at {where}, or the cluster key has changed since it was created; "
    "run vsync invite on a member to get a new invitation"
)

Tell = Callable[[str], None]


def join(
    place: Place,
    invitation: Invitation,
    name: str,
    given: Sequence[str],
    seconds: float,
    tell: Tell,
    listen: Sequence[str] = (),
) -> Mapping[str, Any]:
    """Return the status of the ready node. ``name`` and ``given`` may be empty. Raises ``VsyncError``."""
    host, daemon = survey(place), Daemon(place)
    own = host.stored.own if host.stored and host.stored.invitation == invitation.number else None
    tries_other_address = own is not None and _moves(own, given) and host.state is not HostState.CLONED
    action = host.decide(Command.JOIN if own is None or tries_other_address else Command.JOIN_AGAIN)
    corrects_listen = tries_other_address and _differs_from_file(place, addresses.listening(listen, given))
    listen = addresses.listening(listen, given) if corrects_listen else own_listen(place, listen, given)
    if action is Action.RUN:
        assert own is not None
        check_unchanged(own, name, given, place.option)
    else:
        daemon.stop_orphan()
        if listen and not daemon.is_running():
            for address in listen:
                addresses.check_ports(address)
        new, transport = _admitted(place, host, action, invitation, name, given, listen, seconds, tell)
        if own is None or own.addresses != new.own.addresses:
            daemon.stop()
            is_unfit = action is Action.ENTER and place.config.exists() and not _file_fits(place, new, transport)
            if is_unfit or corrects_listen:
                place.set_config_aside()
                tell(f"The previous configuration does not match this node, and was renamed to {place.config}.old.")
            place.write_state(new)
        if not place.config.exists():
            if (former := place.former_config).exists():
                tell(f"If {former} has sections that you added, such as fence agents, copy them to the new file.")
            place.write_config(new.cluster, transport, listen)
    daemon.start()
    return daemon.wait(readiness.for_work, seconds)


def _file_fits(place: Place, new: StoredNode, transport: Mapping[str, Any]) -> bool:
    """True if the configuration of a former node can serve the new one."""
    file = str(place.config)
    is_of_this_cluster = (cluster_name(file), transport_name(file)) == (new.cluster, transport["transport"])
    return is_of_this_cluster and node_of_file(place) is None


def _differs_from_file(place: Place, listen: Sequence[str]) -> bool:
    return bool(listen) and place.config.exists() and listen_addresses(str(place.config)) != listen


def _moves(own: Peer, given: Sequence[str]) -> bool:
    """True if the host tries again at another address. The cluster refuses that once the node is a member."""
    try:
        check_unchanged(own, "", given)
    except ConfigError:
        return True
    return False


def _admitted(
    place: Place,
    host: Host,
    action: Action,
    invitation: Invitation,
    name: str,
    given: Sequence[str],
    listen: Sequence[str],
    seconds: float,
    tell: Tell,
) -> tuple[StoredNode, Mapping[str, Any]]:
    """Return what the cluster gives this host: its node, and the keys of ``[cluster]``."""
    stored = None if host.state is HostState.CLONED else host.stored
    listed = node_of_file(place) if action is Action.REENTER else None
    cluster: bytes | str
    cluster, was = (stored.store.cluster, stored.own) if stored else (b"", None)
    if listed is not None:  # the daemon will go by that file
        cluster, was = listed
        check_unchanged(was, name, given, place.option)
    beside = not place.is_system and any(map(addresses.is_local, invitation.addresses))
    name = addresses.checked_name(name or (was.name if was else _name(place, beside)), "--name")
    stays = was and (listed or (not _moves(was, given) and all(map(addresses.is_local, listen or was.addresses))))
    about = {"number": invitation.number, "host": place.host_secret(), "name": name, "cluster": b"", "was": 0}
    if action is Action.REENTER and was is not None:
        about |= {"cluster": cluster, "was": was.node} | ({"added": host.added} if stored else {})
    taken: set[str] = set()
    while True:
        choice = addresses.Choice(was.addresses, "") if was and stays else None
        choice = choice or addresses.choose(given, invitation.addresses, taken, listen)
        request = {**about, "addresses": list(choice.addresses)}
        try:
            reply = _ask(invitation, request, seconds, tell)
            break
        except RequestFailed as e:
            if e.code == "other_cluster":
                decide(Command.JOIN, HostState.FOREIGN, host.names)
            if e.code != "address_taken" or not beside or taken.issuperset(choice.addresses):
                raise
            taken.update(choice.addresses)  # by a node of this host that does not run
    if choice.why:
        tell(f"This host uses {parse_address(choice.addresses[0])[0]}: {choice.why}. Override with --address.")
    try:
        return StoredNode.decode(reply["stored"]), reply["transport"]
    except ValueError:
        raise ConfigError("cannot decode the member's reply; install the same release on this host") from None


def _name(place: Place, beside: bool) -> str:
    """Several nodes on one host are called like their folders."""
    folder = place.config.parent.name
    return folder if beside and NAME.fullmatch(folder) else addresses.host_name()


def _ask(invitation: Invitation, request: Mapping[str, Any], seconds: float, tell: Tell) -> dict[str, Any]:
    """Try all members, again and again while their refusals may pass."""
    end, told = time.monotonic() + seconds, False
    while True:
        failures = {}
        for address in invitation.addresses:
            try:
                return call(address, {invitation.pin: invitation.secret}, "join", request, ANSWER_S)
            except RequestFailed as e:
                if e.code not in (*PASSING, "foreign", "failed"):
                    raise
                failures[address] = e
        answers = [e for e in failures.values() if e.code not in ("foreign", "unreachable")]
        if not answers and (foreign := [address for address, e in failures.items() if e.code == "foreign"]):
            raise RequestFailed("foreign", FOREIGN.format(where=foreign[0]))
        answers += [e for e in failures.values() if isinstance(e, HandshakeFailed)]
        failure = (*answers, *failures.values())[0]
        if time.monotonic() >= end:
            if answers:
                raise failure
            remedy = "start vsyncd there or open that TCP port, and repeat the command"
            raise RequestFailed("unreachable", f"cannot reach any member: {failure}; {remedy}")
        if not told:
            tell(f"Trying again: {failure}")
            told = True
        time.sleep(AGAIN_S)
