"""``vsync leave``: takes this host out of its cluster. After an interruption the same command continues.

The node gives up its votes while it still runs, so its stop cannot cost the others their quorum. It stops before it
is removed, so its remote clients can take their locks to other nodes.

Hosts that leave simultaneously take turns. Otherwise the last voter could give its vote to a node that is stopping.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from enum import Enum
from functools import partial
from pathlib import Path

from vsync.client.client import Client, connect
from vsync.client.events import View
from vsync.client.session_groups import UNOWNED
from vsync.cluster.lifecycle import Action, Command, HostState
from vsync.cluster.management.changes import PASSING, persist
from vsync.cluster.management.member_calls import call_as_node
from vsync.cluster.setup import readiness
from vsync.cluster.setup.host_survey import Host, survey
from vsync.cluster.setup.place import Place, writing
from vsync.cluster.setup.service import Daemon
from vsync.errors import ConfigError, RequestFailed, VsyncError
from vsync.helpers.files import read_file, replace_file
from vsync.quorum.due_votes import lasting_votes

REMOVAL_S = 10.0
DRAIN_S = 10.0
LOOK_S = 0.1
CLOCK_MARGIN = 1.03  #: the clocks of this host and of a remote client may each drift by 1 %
QUEUE = "vsync.leave"  #: the process group of all commands that are leaving, or waiting to leave
_BY_FORCE = "run vsync leave --force{option} here, and vsync nodes remove {node} on a member"


class Outcome(Enum):
    """What has happened."""

    NOTHING = "nothing"  #: the host was not a node
    LEFT = "left"  #: the cluster does not count on this host any more
    ENDED = "ended"  #: it was the only node
    CLEARED = "cleared"  #: its files are deleted, but the cluster may still list it
    GAVE_UP = "gave_up"  #: it was waiting for a cluster, and has never been a node


def leave(
    place: Place, force: bool, seconds: float, tell: Callable[[str], None], confirm: Callable[[str], None]
) -> Outcome:
    """``confirm`` gets a question, and raises if the answer is no. Raises ``VsyncError``."""
    daemon = Daemon(place)
    if force and (place.config.exists() or place.directories_with_keys()):
        confirm(
            f"Delete the node in {place.state_dir}, with its copy of the stored data, without telling its cluster? "
            "The cluster may lose its quorum"
        )
        outcome = Outcome.CLEARED
    else:
        outcome = _leave_cluster(place, survey(place), seconds, confirm)
    if outcome is Outcome.NOTHING:
        daemon.stop_orphan()
    else:
        may_leave_locks = outcome is Outcome.ENDED and not _is_drained_and_unused(place)
        daemon.stop()
        if may_leave_locks:
            _wait_for_locks(place, tell)
        daemon.disable()
        if place.has_only_waited():  # the daemon could have become a node until it stopped
            outcome = Outcome.GAVE_UP
        with writing(_votes_file(place)):
            if _votes_file(place).exists():  # a read-only directory refuses even to delete a missing file
                _votes_file(place).unlink()
        place.clear()
        if outcome in (Outcome.ENDED, Outcome.GAVE_UP):
            place.note_no_cluster()
    return outcome


def _is_drained_and_unused(place: Place) -> bool:
    """Drain the only node, so that it grants no more locks. Return True if it shows that no lock is valid.

    A node that does not respond may have left kept locks behind, and so may the process before one that is waiting.
    """
    try:
        with connect(place.socket, "vsync") as client:
            if "dlm" not in client.status()["services"]:
                return True
            client.channel.call("dlm", "drain", {"on": True}, DRAIN_S)
            locks = client.status()["services"]["dlm"]
    except (VsyncError, TimeoutError):
        return False
    has_table = locks["state"] == "running"
    return has_table and not (locks["handles"] or locks.get("kept") or locks.get("grants_wait_ms"))


def _wait_for_locks(place: Place, tell: Callable[[str], None]) -> None:
    """Wait until no lock of the stopped node is valid, because the cluster of ``vsync init`` grants immediately."""
    if seconds := place.locks_last_us(tell) / 1e6 * CLOCK_MARGIN:
        tell(f"Waiting {seconds:.0f} s until any locks that programs hold have expired.")
        time.sleep(seconds)


def take_votes_back(place: Place, tell: Callable[[str], None]) -> None:
    """Give a running node the votes that an interrupted ``leave`` has taken from it. A failure is only told."""
    path = _votes_file(place)
    if not path.exists():
        return
    try:
        with place.opened(create=False), writing(path), connect(place.socket, "vsync") as client:
            name, _, votes = read_file(path, 1).decode(errors="replace").rpartition(" ")
            if name == _identity(place) and votes.isdecimal():
                while persist(lambda: _take_one_vote(client, int(votes))):
                    tell("The node has regained a vote that an interrupted vsync leave had taken from it.")
            path.unlink()
    except VsyncError as e:
        tell(f"The node may lack votes after an interrupted vsync leave: {e}")


def _take_one_vote(client: Client, wanted: int) -> bool:
    """Return false if nothing is missing. Of two nodes only one should vote, and the other has that vote now."""
    rows, node = client.nodes()["nodes"], client.status(brief=True)["node"]["id"]
    votes = next(row["votes"] for row in rows if row["id"] == node)
    if votes >= wanted or len(rows) < 3:
        return False
    client.change_nodes("set", node, votes=votes + 1)
    return True


def _votes_file(place: Place) -> Path:
    """It exists while a ``leave`` is unfinished, and has the node's identity and its votes before that command."""
    return place.config.with_name("leaving")


def _identity(place: Place) -> str:
    stored = place.stored()
    return f"{stored.store.cluster.hex()} {stored.node} {stored.invitation.hex()}" if stored else ""


def _note_votes(place: Place, votes: int) -> None:
    """A repeated command keeps the first number."""
    path, identity = _votes_file(place), _identity(place)
    with writing(path):
        if not (path.exists() and read_file(path, 1).startswith(f"{identity} ".encode())):
            replace_file(path, f"{identity} {votes}".encode(), 0o640)


def _leave_cluster(place: Place, host: Host, seconds: float, confirm: Callable[[str], None]) -> Outcome:
    action, names = host.decide(Command.LEAVE), host.names
    if action is Action.NOTHING:
        return Outcome.NOTHING
    if action is Action.CLEAR:
        if directories := " and ".join(map(str, place.directories_with_keys())):
            confirm(f"This host is {host.state.value}. Delete the keys and the stored data in {directories}?")
        return Outcome.CLEARED if host.state in (HostState.WIPED, HostState.WAITING) else Outcome.LEFT
    if host.is_only_node:
        return _dissolve(host, confirm)
    warning = "Programs on this host will lose their locks"
    if host.state is HostState.RENUMBERED:
        warning = (
            f"This host does not have the address {names.address}; "
            "if it is a clone of that node, use --force instead"
        )
    confirm(f"Remove {names.node} from cluster {names.cluster}? {warning}")
    assert host.stored is not None
    others_have_quorum = any(host.stored.node not in member.present for member in host.members)
    if others_have_quorum:
        Daemon(place).stop()
    else:
        _check_ready(place, host, seconds)
        with connect(place.socket, "vsync") as client:  # the turn lasts until the node has left the view
            _await_turn(client, seconds)
            host = survey(place)
            if len(client.nodes()["nodes"]) == 1:
                return _dissolve(host, confirm)
            _hand_over(place, host, client)
            Daemon(place).stop()
    persist(lambda: _ask_for_removal(host), max(seconds, REMOVAL_S))
    return Outcome.LEFT


def _dissolve(host: Host, confirm: Callable[[str], None]) -> Outcome:
    names = host.names
    confirm(f"{names.node} is the only node. Delete cluster {names.cluster}, with its stored data and client keys?")
    return Outcome.ENDED


def _check_ready(place: Place, host: Host, seconds: float) -> None:
    """Raise ``VsyncError`` unless the node can hand over its votes."""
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
        Daemon(place).wait(readiness.for_settled_votes, seconds)
    except VsyncError as e:
        raise VsyncError(f"{e}; or {by_force}") from None


def _await_turn(client: Client, seconds: float) -> None:
    """Wait until the commands that began earlier have failed, or have stopped and removed their nodes.

    All members of a group see its joins in the same order, so only one command at a time gets past this point.
    """
    end, earlier, stopped = time.monotonic() + max(seconds, REMOVAL_S), None, set()
    try:
        queue = client.join(QUEUE, permissions=UNOWNED, timeout=end - time.monotonic())
        while earlier is None or earlier:
            if isinstance(view := queue.receive(max(end - time.monotonic(), 0)), View):
                others = set(view.members) - {queue.me}
                earlier = others if earlier is None else earlier & others
                stopped |= {process.node for process in view.left if process.reason == "nodedown"}
    except TimeoutError:
        raise ConfigError("another node is still leaving the cluster; repeat the command later") from None
    end = time.monotonic() + REMOVAL_S  # that command may have been interrupted
    while any(row["id"] in stopped for row in client.nodes()["nodes"]) and time.monotonic() < end:
        time.sleep(LOOK_S)


def _hand_over(place: Place, host: Host, client: Client) -> None:
    """Leave the other nodes a quorum without this one."""
    assert host.stored is not None
    node = host.stored.node
    if not host.members:
        by_force = _BY_FORCE.format(**host.names._asdict())
        raise ConfigError(f"no other member responds on its join port; run vsync check, or {by_force}")
    if (word := host.members[0].node_list.word) and node in word.nodes:
        raise ConfigError(f"the policy is manual; first run vsync view set without {host.names.node}")
    node_list = host.members[0].node_list
    if node_list.votes.get(node) and node_list.settings and node_list.settings.quorum.auto_tie_breaker:
        raise ConfigError(
            "this node cannot give up its vote while the tie-breaker is enabled; "
            "first run vsync config set quorum.auto_tie_breaker=false"
        )
    note_votes = partial(_note_votes, place, lasting_votes(node_list, host.stored.store.due, node))
    while persist(lambda: _give_up_one_vote(client, node, note_votes)):
        pass


def _give_up_one_vote(client: Client, node: int, note_votes: Callable[[], None]) -> bool:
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
    note_votes()  # not before the refusal: the next start would undo later changes of the votes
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
