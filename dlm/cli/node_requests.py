"""Requests to this host's node that ``dlm.Client`` has no method for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click

import dlm
from dlm.client.session.refusals import connecting
from vsync.errors import RequestFailed
from vsync.ipc import socket_channel as ipc
from vsync.ipc.channel import Channel


@contextmanager
def connection(url: str | None, program: str) -> Iterator[ipc.SocketChannel]:
    """Open a session with this host's node for a ``with`` block. Raises ``DLMError``, also for refusals in the
    block.

    ``program`` is the name under which the node lists the session.
    """
    with connecting(ipc.url_of(url)):
        channel = ipc.connect(url, program)
    try:
        yield channel
    except RequestFailed as error:
        if error.code == "no_quorum":
            raise dlm.NoQuorum(str(error)) from error
        raise dlm.InvalidRequest(str(error), code=error.code) from error
    finally:
        channel.close()


def find_node(channel: Channel, node: str) -> tuple[int, str]:
    """Return id and name of the node with this name or id. Raises ``click.UsageError`` if there is none."""
    rows = channel.call("node", "members", {})
    known = {str(row[key]): (row["id"], row["name"]) for key in ("id", "name") for row in rows}
    if node not in known:
        raise click.UsageError(f"there is no node {node!r}; the nodes are {', '.join(row['name'] for row in rows)}")
    return known[node]
