"""What a daemon tells systemd: that it is ready, reloads or stops, and that its ring works (``sd_notify(3)``)."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable

from vsync.errors import NotConnected
from vsync.helpers.logs import get_logger

FEEDS = 4  #: in each period of the watchdog
SEND_S = 5.0  #: how long a message waits for a systemd that does not read

_log = get_logger("vsync.daemon")


class Systemd:
    """Does nothing without ``$NOTIFY_SOCKET``. Thread-safe.

    It takes systemd's variables out of the environment, so that fence agents do not speak for the daemon.
    """

    def __init__(self) -> None:
        address = os.environ.pop("NOTIFY_SOCKET", "")
        period, pid = os.environ.pop("WATCHDOG_USEC", ""), os.environ.pop("WATCHDOG_PID", "")
        watched = period.isdecimal() and len(period) < 16 and pid in ("", str(os.getpid()))
        self._period_s = int(period) / 1e6 if watched else 0
        self._address = "\0" + address[1:] if address.startswith("@") else address  # an abstract socket
        # It is opened now: a daemon that has no descriptor left is alive all the same.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None
        if self._socket is not None:
            self._socket.settimeout(SEND_S)

    def notify(self, *lines: str) -> None:
        """Send lines such as ``READY=1`` in one message."""
        if self._socket is not None:
            try:
                self._socket.sendto("\n".join(lines).encode(), self._address)
            except OSError as e:
                _log.warning("notify_failed", error=str(e))

    def feed_watchdog(self, post: Callable[[Callable[[], None]], None]) -> None:
        """Feed it as long as the ring's thread runs the calls that are given to ``post``.

        Another thread sends the message, as the ring must not wait for systemd. Quorum does not matter: a restart
        would not bring it back.
        """

        def work() -> None:
            with contextlib.suppress(NotConnected):
                while True:
                    answered = threading.Event()
                    post(answered.set)
                    answered.wait()
                    self.notify("WATCHDOG=1")
                    time.sleep(self._period_s / FEEDS)

        if self._socket is not None and self._period_s:
            threading.Thread(target=work, name="vsync-watchdog", daemon=True).start()

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
