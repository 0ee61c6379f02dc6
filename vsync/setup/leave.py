"""``vsync leave``: takes this host out of its cluster. After an interruption the same command continues.

The node gives up its votes while it still runs, so its stop cannot cost the others their quorum. It stops before it
is removed, so its remote clients can take their locks to other nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum

from vsync.client.client import Client, connect
from vsync.errors import ConfigError, RequestFailed, VsyncError
from vsync.management.changes import PASSING, persist
from vsync.management.inquiry import call_as_node
from vsync.setup import readiness
from vsync.setup.place import Place
from vsync.setup.service import Daemon
from vsync.setup.survey import Host, survey
from vsync.status.lifecycle import Action, Command, HostState

__all__ = ["Outcome", "leave"]

REMOVAL_S = 10.0
_BY_FORCE = "run vsync leave --force{option} here, and vsync nodes remove {node} on a member"


class Outcome(Enum):
    """What has happened."""

    NOTHING = "nothing"  #: the host was not a node
    LEFT = "left"  #: the cluster does not count on this host any more
    ENDED = "ended"  #: it was the only node
    CLEARED = "cleared"  #: its files are deleted, but the cluster may still list it


def leave(place: Place, force: bool, seconds: float, confirm: Callable[[str], None]) -> Outcome:
    """``confirm`` gets a question, and raises if the answer is no. Raises ``VsyncError``."""
    daemon = Daemon(place)
    if force and (place.config.exists() or place.directories_with_keys()):
        confirm(
            f"Delete the node in {place.state_dir} without telling its cluster? The cluster may lose its quorum"
        )
        outcome = Outcome.CLEARED
    else:
        outcome = _leave_cluster(place, survey(place), seconds, confirm)
    if outcome is Outcome.NOTHING:
        daemon.stop_orphan()
    else:
        daemon.stop()
        daemon.disable()
        place.clear()
    return outcome


def _leave_cluster(place: Place, host: Host, seconds: float, confirm: Callable[[str], None]) -> Outcome:
    action, names = host.decide(Command.LEAVE), host.names
    if action is Action.NOTHING:
        return Outcome.NOTHING
    if action is Action.CLEAR:
        if directories := " and ".join(map(str, place.directories_with_keys())):
            confirm(f"This host is {host.state.value}. Delete the keys and the state in {directories}?")
        return Outcome.CLEARED if host.state is HostState.WIPED else Outcome.LEFT
    if host.is_only_node:
        confirm(f"{names.node} is the only node. Delete cluster {names.cluster}, with its locks and client keys?")
        return Outcome.ENDED
    warning = "Programs on this host will lose their locks"
    if host.state is HostState.RENUMBERED:
        warning = (
            f"This host does not have the address {names.address}; "
            "if it is a clone of that node, use --force instead"
        )
    confirm(f"Remove {names.node} from cluster {names.cluster}? {warning}")
    assert host.stored is not None
    others_have_quorum = any(host.stored.node not in member.present for member in host.members)
    if not others_have_quorum:
        host = _hand_over(place, host, seconds)
    Daemon(place).stop()
    persist(lambda: _ask_for_removal(host), max(seconds, REMOVAL_S))
    return Outcome.LEFT


def _hand_over(place: Place, host: Host, seconds: float) -> Host:
    """Leave the other nodes a quorum without this one. Return the new survey."""
    by_force = _BY_FORCE.format(**host.names._asdict())
    if not host.answers:
        raise ConfigError(
            "no other node responds on its join port; start or upgrade the other nodes, or open that port; "
            f"if this node has missed a change of the cluster key, or the other nodes are gone, {by_force}"
        )
    host.decide(Command.START)
    if host.state is not HostState.MEMBER:  # it may be a removed node or a clone, which must not start unasked
        raise ConfigError(
            "the node must be running to hand over its vote; "
            f"run vsync start{place.option}, and repeat the command; or {by_force}"
        )
    try:
        Daemon(place).wait(readiness.for_work, seconds)
    except VsyncError as e:
        raise VsyncError(f"{e}; or {by_force}") from None
    host = survey(place)
    assert host.stored is not None
    node = host.stored.node
    if not host.members:
        raise ConfigError(f"no other member responds on its join port; run vsync check, or {by_force}")
    if (word := host.members[0].node_list.word) and node in word.nodes:
        raise ConfigError(f"the policy is manual; first run vsync view set without {host.names.node}")
    node_list = host.members[0].node_list
    if node_list.votes.get(node) and node_list.settings and node_list.settings.quorum.auto_tie_breaker:
        raise ConfigError(
            "this node cannot give up its vote while the tie-breaker is enabled; "
            "first run vsync config set quorum.auto_tie_breaker=false"
        )
    with connect(place.socket, "vsync") as client:
        while persist(lambda: _give_up_one_vote(client, node)):
            pass
    return host


def _give_up_one_vote(client: Client, node: int) -> bool:
    """Return false if the node has no vote left. One change moves one vote, so that majorities overlap."""
    rows = client.nodes()["nodes"]
    votes = next(row["votes"] for row in rows if row["id"] == node)
    if not votes:
        return False
    others = [row for row in rows if row["id"] != node]
    if not others:
        raise ConfigError("the other nodes have left in the meantime; repeat the command to delete the cluster")
    heir = next((row["id"] for row in others if row["state"] == "member"), None)
    is_only_voter = not any(row["votes"] for row in others)
    if is_only_voter and heir is not None:
        client.change_nodes("set", heir, votes=1)
        return True
    present_votes = sum(row["votes"] for row in others if row["state"] == "member")
    if 2 * present_votes <= sum(row["votes"] for row in others):
        absent = ", ".join(row["name"] for row in others if row["state"] != "member")
        raise ConfigError(
            "the other members would lose the quorum; "
            f"first start {absent}, or run vsync nodes remove for each node that is permanently gone"
        )
    client.change_nodes("set", node, votes=votes - 1)
    return True


def _ask_for_removal(host: Host) -> None:
    assert host.stored is not None
    request = {"node": host.stored.node, "added": host.added}
    for member in host.members:
        try:
            call_as_node(host.stored, member.address, "leave", request, REMOVAL_S)
        except RequestFailed as e:
            failure = e
            if e.code not in PASSING:
                break
        else:
            return
    raise RequestFailed(failure.code, f"the node is stopped, but not removed yet: {failure}; repeat the command")
