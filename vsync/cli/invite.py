"""``vsync invite``: makes, lists and revokes the invitations of new hosts."""

from __future__ import annotations

import math
from collections.abc import Mapping

import click

from vsync.cli.options import daemon_options, manage, print_json
from vsync.client.client import connect
from vsync.cluster.keystore.invitation import MAX_VALID_S
from vsync.helpers.option_types import time_type
from vsync.helpers.text_table import say, show


@click.command()
@daemon_options
@click.option("--replace", metavar="NODE", help="Let the invited host replace this node, which must be down.")
@click.option(
    "--no-vote", is_flag=True, help="Give the new node no vote, so that its failure never affects quorum."
)
@click.option(
    "--expires",
    type=time_type(0.1, MAX_VALID_S),
    default="1h",
    show_default=True,
    help="How long the invitation remains valid.",
)
@click.option("--list", "only_list", is_flag=True, help="List the invitations instead of creating one.")
@click.option(
    "--revoke",
    metavar="ID",
    help="Revoke this invitation instead of creating one. A node that has already joined with it stays in "
    "the cluster.",
)
def invite(
    url: str | None,
    as_json: bool,
    replace: str | None,
    no_vote: bool,
    expires: float,
    only_list: bool,
    revoke: str | None,
) -> int:
    """Create an invitation, and print the command that a new host runs to join.

    The invitation is valid only for the first host that uses it. Keep it secret until then.
    """
    if sum((replace is not None, no_vote, only_list, revoke is not None)) > 1:
        raise click.UsageError("specify only one of --replace, --no-vote, --list and --revoke")
    with connect(url, "vsync") as client:
        if only_list:
            answer = manage(client, "invitations")
        elif revoke is not None:
            answer = manage(client, "revoke_invitation", number=revoke)
        else:
            valid, votes = math.ceil(expires), int(not no_vote)
            answer = manage(client, "invite", seconds=valid, replaces=replace, votes=votes, up_to=0)
    rows = answer["invitations"]
    if as_json:
        print_json(answer)
    elif only_list or revoke is not None:
        table = [[row["id"], row["state"], row["expires"], _replaced(row), row["node"]] for row in rows]
        show(("ID", "STATE", "EXPIRES", "REPLACES", "USED BY"), table)
    else:
        host = "the new host" if replace is None else f"the host that replaces {rows[0]['replaces']}"
        say(f"Invitation {rows[0]['id']}: run this line on {host} before {rows[0]['expires']}.", err=True)
        say(f"vsync join {rows[0]['text']}")
    return 0


def _replaced(row: Mapping[str, str | None]) -> str | None:
    """After a replacement the cluster knows only the name of the successor."""
    return "a previous machine" if row["replaces"] and row["state"] == "used" else row["replaces"]
