"""How a program begins a session, over a Unix socket or TLS: its hello, and the daemon's welcome."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Any

from vsync.errors import OLDEST_RELEASE, DaemonTooOld, ProtocolError
from vsync.helpers.shapes import COUNT, either, fits
from vsync.ipc.channel import MAX_CLIENT_NAME, check_client_name
from vsync.ipc.framing import PROTOCOL_VERSION, encode
from vsync.ipc.lease_page import LeasePageError, LeasePageReader
from vsync.ipc.shared_memory import POSSIBLE

CONNECT_S = 5.0
#: The fields that clients read.
_WELCOME = {
    "session": COUNT, "node": {"id": range(1 << 32), "name": str}, "cluster": str, "lease_us": COUNT,
    "page": either(str, None),
}  # fmt: skip


def program_name() -> str:
    """Return the default name of this program's sessions."""
    return os.path.basename(sys.argv[0])[:MAX_CLIENT_NAME] or "python"


def hello(name: str | None) -> bytes:
    """Return the first frame of a client called ``name``, by default after the program."""
    check_client_name(name)
    name = name or program_name()
    name = name.encode(errors="backslashreplace").decode()  # the name of a file need not be UTF-8
    options = {"name": name, "pid": os.getpid(), "shared": POSSIBLE, "strict": True}
    return encode(["vsync", PROTOCOL_VERSION, options])


def welcomed(frame: Any, greeted: int | None) -> tuple[dict[str, Any], LeasePageReader | None]:
    """Read the daemon's first frame, and open the lease page that it names. Raises ``ProtocolError``.

    ``greeted``: when the client sent its own first frame, in µs; ``None`` on another host, where no page is.
    """
    match frame:
        case ["welcome", int(), dict(welcome)] if fits(welcome, _WELCOME):
            check_daemon_release(welcome)
        case ["error", str(code), str(text)]:
            raise ProtocolError(f"{text} ({code})")
        case _:
            raise ProtocolError("the handshake reply is invalid: is this a vsyncd socket?")
    if greeted is None or not welcome["page"]:
        return welcome, None
    try:
        return welcome, LeasePageReader(welcome["page"], greeted)
    except LeasePageError as e:
        raise ProtocolError(f"{e}; the client needs read access to the daemon's runtime_dir") from e


def check_daemon_release(welcome: Mapping[str, Any]) -> None:
    """Raise ``DaemonTooOld`` unless the welcome is that of a release with which this one works."""
    if "version" not in welcome:  # ``OLDEST_RELEASE`` has introduced it
        raise DaemonTooOld(f"is older than {OLDEST_RELEASE}")
