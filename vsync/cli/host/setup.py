"""``vsync init``, ``join`` and ``adopt``: the ways into a cluster that manages its nodes and keys."""

from __future__ import annotations

import contextlib
import sys
from typing import Any

import click

from vsync.cli.host.common import listen_option, node_options, opened_place, report_invitations, report_node, tell
from vsync.cli.options import daemon_options, manage, print_json
from vsync.client.client import connect
from vsync.errors import ConfigError
from vsync.helpers.files import as_text
from vsync.helpers.text_table import say
from vsync.ipc.portability import require_linux

__all__ = ["adopt", "init", "join"]

_MOST_INPUT = 1 << 16


@click.command()
@node_options
@listen_option
@click.option("--cluster", default="", metavar="NAME", help="Of the cluster. Default: vsync.")
@click.option("--transport", type=click.Choice(["zmq", "udp"]), help="Default: zmq.")
@click.option("--force", is_flag=True, help="Do not listen for a cluster that expects a node on this host.")
def init(folder: str | None, wait: float, as_json: bool, transport: str | None, **wishes: Any) -> int:
    """Begin a cluster on this host, and print a line for each of two further hosts.

    It makes key and configuration, and installs and starts the service. Run again, it finishes what is left.
    It refuses to create a cluster while members of another one are calling at its port.
    """
    require_linux("a node")
    from vsync.setup.init import Wishes, init

    with opened_place(folder) as place:
        status, invitations = init(place, Wishes(transport=transport or "", **wishes), wait, tell)
    report_node(place, status, as_json, invitations=invitations)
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
    """Make this host a node of the cluster that gave the invitation.

    Without INVITATION, or with -, it is read from standard input, where other users cannot see it. Run again, the
    command finishes what is left.
    """
    require_linux("a node")
    from vsync.keystore.invitation import Invitation
    from vsync.setup.join import join

    invitation = Invitation.parse(_standard_input() if words in ((), ("-",)) else " ".join(words))
    with opened_place(folder) as place:
        status = join(place, invitation, name, addresses, wait, tell, listen)
    report_node(place, status, as_json)
    return 0


@click.command()
@daemon_options
@click.option("--force", is_flag=True, help="No member has the present keys any more: go on with this node's.")
def adopt(url: str | None, as_json: bool, force: bool) -> int:
    """Let a cluster with hand-written files manage its nodes and keys.

    All nodes must be members. From then on their key files and key lists do not count, and vsync invite, keys
    rotate and clients act on all nodes. Open the third TCP port after each node's own between the hosts first.
    """
    with connect(url, "vsync") as client:
        answer = manage(client, "adopt", anew=force)
    if as_json:
        print_json(answer)
    elif answer["needed"]:
        say("The cluster manages its nodes and keys. Its key files and key lists do not count any more.")
        tell('A node whose file has no [[nodes]] serves remote clients; listen = "" under [remote] prevents that.')
    else:
        say("Nothing to do: the cluster is managed")
    return 0


def _standard_input() -> str:
    if sys.stdin is None:
        return ""
    if sys.stdin.isatty():
        return _pasted_lines()
    return as_text(sys.stdin.buffer.read(_MOST_INPUT))


def _pasted_lines() -> str:
    """Read until the invitation is complete, because a mail program may have wrapped it."""
    from vsync.keystore.invitation import Invitation

    tell("Paste the invitation (an empty line ends the input):")
    text = ""
    while len(text) < _MOST_INPUT and (line := as_text(sys.stdin.buffer.readline(_MOST_INPUT))).strip():
        text += line
        with contextlib.suppress(ConfigError):
            Invitation.parse(text)
            break
    return text
