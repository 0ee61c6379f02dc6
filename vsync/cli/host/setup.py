"""``vsync init``, ``join`` and ``adopt``: the ways into a cluster that manages its nodes and keys."""

from __future__ import annotations

import contextlib
import sys
from typing import Any

import click

from vsync.cli.host.common import listen_option, node_options, opened_place, report_invitations, report_node, tell
from vsync.cli.options import daemon_options, manage, print_json, timers_option
from vsync.client.client import connect
from vsync.errors import ConfigError
from vsync.helpers.files import as_text
from vsync.helpers.text_table import say
from vsync.ipc.portability import require_linux

_MOST_INPUT = 1 << 16


@click.command()
@node_options
@listen_option
@click.option("--cluster", default="", metavar="NAME", help="The name of the cluster. Default: vsync.")
@click.option("--transport", type=click.Choice(["zmq", "udp"]), help="The transport between nodes. Default: zmq.")
@timers_option
@click.option("--force", is_flag=True, help="Skip the checks for an existing cluster that this host belonged to.")
def init(folder: str | None, wait: float, as_json: bool, transport: str | None, **wishes: Any) -> int:
    """Create a cluster on this host, and print join commands for two more hosts.

    The command generates the cluster key and the configuration, and installs and starts the service. If it is
    interrupted, run it again to complete the remaining steps.

    It refuses to create a cluster while members of an existing cluster are trying to reach a node at this host's
    port, or if this host has left a cluster that may still exist.
    """
    require_linux("a node")
    from vsync.cluster.setup.footprint import footprint
    from vsync.cluster.setup.init import Wishes, init

    with opened_place(folder) as place:
        before, stored = footprint(place), place.stored()
        existing = {row.number.hex() for row in stored.store.invitations} if stored else set()
        status, invitations = init(place, Wishes(transport=transport or "", **wishes), wait, tell)
        changed = footprint(place) != before or any(row["id"] not in existing for row in invitations)
    report_node(place, status, as_json, invitations=invitations, changed=changed)
    if not as_json:
        report_invitations(place, invitations)
    return 0


@click.command()
@click.argument("words", nargs=-1, metavar="[INVITATION]")
@node_options
@listen_option
def join(
    words: tuple[str, ...],
    folder: str | None,
    name: str,
    addresses: tuple[str, ...],
    listen: tuple[str, ...],
    wait: float,
    as_json: bool,
) -> int:
    """Add this host to the cluster that issued the invitation.

    If INVITATION is omitted or is "-", the invitation is read from standard input, where other users cannot see it.
    If the command is interrupted, run it again to complete the remaining steps.
    """
    require_linux("a node")
    from vsync.cluster.keystore.invitation import Invitation
    from vsync.cluster.setup.footprint import footprint
    from vsync.cluster.setup.join import join
    from vsync.cluster.setup.service import Daemon

    invitation = Invitation.parse(_standard_input() if words in ((), ("-",)) else " ".join(words))
    with opened_place(folder) as place, Daemon(place).search_paused():
        before = footprint(place)
        status = join(place, invitation, name, addresses, wait, tell, listen)
        changed = footprint(place) != before
    report_node(place, status, as_json, changed=changed)
    return 0


@click.command()
@daemon_options
@click.option(
    "--force", is_flag=True, help="Continue with this node's keys if no member has the current keys any more."
)
def adopt(url: str | None, as_json: bool, force: bool) -> int:
    """Convert a cluster with static configuration into a managed cluster.

    A managed cluster stores and distributes its own node list and keys. After the conversion, the nodes ignore
    their key files and key lists, and "vsync invite", "vsync keys rotate" and "vsync clients" apply to all nodes.

    All nodes must be members. Before you run the command, allow TCP connections between the hosts to each node's
    port plus 3 (7413 for port 7410).
    """
    with connect(url, "vsync") as client:
        answer = manage(client, "adopt", anew=force)
    if as_json:
        print_json(answer)
    elif answer["needed"]:
        say("The cluster now manages its nodes and keys. Its key files and key lists are no longer used.")
        tell(
            'Nodes without [[nodes]] in their file serve remote clients; to prevent this, set [remote] listen = "".'
        )
    else:
        say("Nothing to do: the cluster is already managed")
    return 0


def _standard_input() -> str:
    if sys.stdin is None:
        return ""
    if sys.stdin.isatty():
        return _pasted_lines()
    return _as_text(sys.stdin.buffer.read(_MOST_INPUT))


def _as_text(raw: bytes) -> str:
    try:
        return as_text(raw)
    except OSError as e:
        raise ConfigError(f"standard input cannot be read: {e.strerror}") from None


def _pasted_lines() -> str:
    """Read until the invitation is complete, because a mail program may have wrapped it."""
    from vsync.cluster.keystore.invitation import Invitation

    tell("Paste the invitation (an empty line ends the input):")
    text = ""
    while len(text) < _MOST_INPUT and (line := _as_text(sys.stdin.buffer.readline(_MOST_INPUT))).strip():
        text += line
        with contextlib.suppress(ConfigError):
            Invitation.parse(text)
            break
    return text
