"""The life cycle of a host: what each command does in each state. Pure.

``vsync.cluster.setup.host_survey`` finds the state, and ``decide`` is the only place that turns it into an action
or a refusal. A test compares the table in ``tests/machines/lifecycle.md`` with ``TABLE``.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from vsync.errors import ConfigError


class HostState(Enum):
    """What a host is to its cluster."""

    NEW = "new"  #: has no files of a node
    INITIALIZING = "initializing"  #: ``init`` or ``restore`` was interrupted before it wrote the configuration
    JOINING = "joining"  #: the same for ``join``
    WAITING = "waiting"  #: ``up`` has been run, and the host has not found its cluster yet
    MEMBER = "member"  #: its daemon runs, with or without a quorum
    STOPPED = "stopped"
    REMOVED = "removed"
    REPLACED = "replaced"  #: another machine has its node id
    WIPED = "wiped"  #: has its configuration, but has lost its state directory
    REBUILT = "rebuilt"  #: has lost all files, and members still call at its port
    CLONED = "cloned"  #: has the files of a node that runs on another host
    RENUMBERED = "renumbered"  #: has none of its node's addresses
    FOREIGN = "in another cluster"  #: than the one that the command is about
    HAND_WRITTEN = "hand-written"  #: its cluster is not managed


class Command(Enum):
    """What can happen on a host. Other commands go through the daemon, and change nothing without a quorum."""

    INIT = "init"
    RESTORE = "restore"
    JOIN = "join"
    JOIN_AGAIN = "join again"  #: with the invitation by which this host has joined
    UP = "up"
    START = "start"
    DAEMON = "vsyncd"
    STOP = "stop"
    MOVE = "move"
    LEAVE = "leave"


class Action(Enum):
    """What a command does."""

    CREATE = "create"  #: a new cluster of one node
    ENTER = "enter"  #: ask the cluster for admission, as a host without a past
    REENTER = "re-enter"  #: the same as the node that it is, which needs an invitation that replaces it
    SEEK = "seek"  #: run the daemon, which asks the seeds whether to found a cluster, to join one, or to wait
    RUN = "run"  #: finish the set-up if necessary, and run the daemon
    IDLE = "idle"  #: the daemon runs and reports its state, but forms no ring with other nodes
    STOP = "stop"
    MOVE = "move"
    LEAVE = "leave"  #: have the cluster remove the node, then delete its files
    CLEAR = "clear"  #: delete its files, and ask nothing of the cluster
    NOTHING = "nothing"


class Names(NamedTuple):
    """What a refusal may name."""

    node: str = "NODE"
    cluster: str = ""
    address: str = ""  #: of the node
    caller: str = ""  #: a host that calls at this one's port
    config: str = ""
    state_dir: str = ""
    option: str = ""  #: `` --dir DIR`` if the node has one


_S = HostState
_CREATE, _ENTER, _REENTER, _SEEK, _RUN, _IDLE, _STOP, _MOVE, _LEAVE, _CLEAR, _NOTHING = Action
_ROWS: dict[HostState, tuple[Action | None, ...]] = {
    #                 init     restore  join      again     up     start  vsyncd stop   move   leave
    _S.NEW:          (_CREATE, _CREATE, _ENTER,   _ENTER,   _SEEK, None,  None,  _STOP, None,  _NOTHING),
    _S.INITIALIZING: (_RUN,    _RUN,    _ENTER,   _ENTER,   None,  None,  None,  _STOP, None,  _CLEAR),
    _S.JOINING:      (None,    None,    _REENTER, _REENTER, None,  None,  None,  _STOP, None,  _LEAVE),
    _S.WAITING:      (None,    _CREATE, _ENTER,   _ENTER,   _SEEK, _SEEK, _SEEK, _STOP, None,  _CLEAR),
    _S.MEMBER:       (_RUN,    None,    _REENTER, _RUN,     _RUN,  _RUN,  _RUN,  _STOP, _MOVE, _LEAVE),
    _S.STOPPED:      (_RUN,    None,    _REENTER, _RUN,     _RUN,  _RUN,  _RUN,  _STOP, _MOVE, _LEAVE),
    _S.REMOVED:      (None,    None,    _ENTER,   None,     _SEEK, None,  _IDLE, _STOP, None,  _CLEAR),
    _S.REPLACED:     (None,    None,    _ENTER,   None,     _SEEK, None,  _IDLE, _STOP, None,  _CLEAR),
    _S.WIPED:        (None,    _CREATE, _ENTER,   _ENTER,   _SEEK, None,  None,  _STOP, None,  _CLEAR),
    _S.REBUILT:      (None,    None,    _ENTER,   _ENTER,   _SEEK, None,  None,  _STOP, None,  _NOTHING),
    _S.CLONED:       (None,    None,    _ENTER,   None,     _SEEK, None,  None,  _STOP, None,  _CLEAR),
    _S.RENUMBERED:   (None,    None,    _REENTER, None,     _SEEK, None,  _IDLE, _STOP, _MOVE, _LEAVE),
    _S.FOREIGN:      (None,    None,    None,     None,     None,  _RUN,  _RUN,  _STOP, _MOVE, _LEAVE),
    _S.HAND_WRITTEN: (None,    None,    _REENTER, _REENTER, None,  _RUN,  _RUN,  _STOP, None,  None),
}  # fmt: skip
#: ``None`` is a refusal.
TABLE = {
    (state, command): action for state, row in _ROWS.items() for command, action in zip(Command, row, strict=True)
}

_INVITE = "run vsync invite on a member, then run the printed command on this host"
_REPLACE = "run vsync invite --replace {node} on a member, then run the printed command on this host"
_JOIN_OR_CLEAR = f"to join as a new node, {_INVITE}; to delete its files, run vsync leave{{option}}"
_IS_A_NODE = "this host is already node {node} of cluster {cluster}; run vsync leave{option} first"

_REFUSALS = {
    _S.NEW: f"this host is not a node, because {{config}} does not exist; to join a cluster, {_INVITE}; "
    "to create one, run vsync init{option}",
    _S.INITIALIZING: "the creation of cluster {cluster} was interrupted; repeat vsync init{option} or "
    "vsync restore FILE{option}, whichever you ran before",
    _S.JOINING: "this host has begun to join cluster {cluster}; to finish, run vsync join with the same "
    "invitation, or run vsync leave{option}",
    _S.WAITING: "this host is waiting for its seeds to form or admit it to a cluster; run vsync check for the "
    "reason, or vsync leave{option} to give up",
    _S.MEMBER: _IS_A_NODE,
    _S.STOPPED: _IS_A_NODE,
    _S.REMOVED: f"node {{node}} was removed from cluster {{cluster}}; {_JOIN_OR_CLEAR}",
    _S.REPLACED: "node {node} was replaced by another machine, so this host is removed from the "
    f"cluster; {_JOIN_OR_CLEAR}",
    _S.WIPED: f"this host was a node, and has lost {{state_dir}}; {_REPLACE}; if all nodes have lost their disks, "
    "run vsync restore FILE{option}, or without a backup vsync leave{option} and vsync init --force{option} once "
    "all old nodes have been off for one lease period plus the keep time; with autopilot, repeat vsync up instead",
    _S.REBUILT: "a node at {caller} is trying to reach {address}, so this host belongs to an existing cluster, "
    f"and a second cluster could grant the same locks; {_REPLACE}; if the existing cluster is not wanted, "
    "stop its nodes first",
    _S.CLONED: f"this host has a copy of the files of node {{node}}, which runs on another host; {_JOIN_OR_CLEAR}",
    _S.RENUMBERED: "this host does not have {address}, the address of node {node}; restore that address, or run "
    "vsync move --address ADDRESS{option}",
    _S.FOREIGN: "this host is a node of another cluster; run vsync leave{option} first",
    _S.HAND_WRITTEN: "{config} already defines a cluster; to make it a managed cluster, run vsync adopt",
}
_BY_HAND = "{config} is a static configuration; run vsync stop{option}, then on a member run "
_SPECIAL_REFUSALS = {
    (_S.NEW, Command.DAEMON): "{config}: cannot be read: No such file or directory; specify the correct file with "
    "--config, or make this host a node with vsync join or vsync init",
    (_S.WIPED, Command.DAEMON): "no node is listed, and {state_dir} has no key store; if that is the wrong "
    "directory, set name under [node] or state_dir under [daemon]; if this node has lost its "
    f"disk, repeat vsync up if the cluster uses autopilot, or else {_REPLACE}; "
    "otherwise add a [[nodes]] table with id, name and address for each node",
    (_S.MEMBER, Command.RESTORE): "this host is already node {node} of cluster {cluster}; to replace that cluster "
    "with the backup, first run vsync leave --force{option} on each of its hosts",
    (_S.FOREIGN, Command.INIT): "this host is a node of cluster {cluster}; omit --cluster, or run "
    "vsync leave{option} first",
    (_S.HAND_WRITTEN, Command.RESTORE): "{config} is a static configuration; if its cluster is lost, "
    "delete [[nodes]] there, or run vsync leave --force{option}",
    (_S.HAND_WRITTEN, Command.MOVE): _BY_HAND
    + "vsync nodes set {node} --address ADDRESS, and update all configuration files",
    (_S.HAND_WRITTEN, Command.LEAVE): _BY_HAND
    + "vsync nodes remove {node}, then on this host run vsync leave --force{option}",
}


def decide(command: Command, state: HostState, names: Names) -> Action:
    """Return what the command does. Raises ``ConfigError`` with the next step if it is refused."""
    action = TABLE[state, command]
    if action is None:
        raise ConfigError(refusal(command, state, names))
    return action


def refusal(command: Command, state: HostState, names: Names) -> str:
    """Return the cause and the next step for a command that is refused in this state."""
    return _SPECIAL_REFUSALS.get((state, command), _REFUSALS[state]).format(**names._asdict())
