"""``vsync.connect``, which waits for a daemon that is restarting. The commands that operate daemons do not."""

from __future__ import annotations

import os

from vsync.client.client import Client, Embedded
from vsync.flows.flow import run


def connect(url: str | os.PathLike[str] | Embedded | None = None, name: str | None = None) -> Client:
    """Create a :class:`~vsync.Client`, and connect it to a node, normally the daemon on this host.

    This is a single attempt. It waits only during a planned restart of a local daemon, for up to the keep time.
    A program that may start before its daemon uses ``vsync.Client()`` instead, which connects on first use.

    Args:
        url: The URL of the daemon, or an embedded :class:`~vsync.Node`. The default is ``$VSYNC_URL``, or
            ``unix:///run/vsync/vsyncd.sock`` if that variable is not set.
        name: The name under which operators see this session. The default is the name of the program.

    Returns:
        A connected client. Close it, or use it in a ``with`` statement.

    Raises:
        NotConnected: The daemon cannot be reached. The message gives the URL and the remedy.
        ConfigError: The URL has an unknown option.
    """
    client = Client(url, name)
    run(client._connection.reach())
    return client
