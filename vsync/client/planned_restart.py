"""``vsync.connect``, which waits for a daemon that is restarting. The commands that operate daemons do not."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

from vsync.client import client
from vsync.client.redial import RETRY_S
from vsync.errors import NotConnected
from vsync.helpers.url import parse
from vsync.ipc import restart_note
from vsync.ipc.socket_channel import url_of


def pauses(url: str | os.PathLike[str] | None) -> Iterator[float]:
    """Return the pauses between attempts to connect: none, unless a local daemon has stopped for a restart.

    Call this before the first attempt, because the next daemon removes the note as soon as it listens.
    """
    path = parse(url_of(url)).path
    until = time.monotonic() + (restart_note.remaining_us(path) / 1e6 if path else 0)
    return iter(lambda: RETRY_S if time.monotonic() < until else 0, 0)


def connect(url: str | os.PathLike[str] | client.Embedded | None = None, name: str | None = None) -> client.Client:
    """Open a session with a node, normally the daemon on this host.

    This is a single attempt. It waits only during a planned restart of a local daemon, for up to the keep time.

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
    for pause in () if isinstance(url, client.Embedded) else pauses(url):
        try:
            return client.connect(url, name)
        except NotConnected:
            time.sleep(pause)
    return client.connect(url, name)
