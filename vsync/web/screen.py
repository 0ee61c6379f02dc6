"""The terminal of ``vsync top``: it draws frames and reads keys."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import termios
import time
import tty
from collections.abc import Iterator

from rich.console import Console
from rich.control import Control
from rich.text import Text

from vsync.web.cluster import Row
from vsync.web.frame import PARTS, frame
from vsync.web.monitor import Monitor

__all__ = ["is_interactive", "print_once", "watch"]

KEYS = {**PARTS, "a": "all", "q": "quit"}
LOOK_S = 0.2  #: for another size of the terminal
SUSPEND = "\x1a"  #: Ctrl-Z


def is_interactive() -> bool:
    """True if there is a screen to draw on, and a keyboard."""
    return sys.stdout.isatty() and sys.stdin is not None and sys.stdin.isatty() and not Console().is_dumb_terminal


def print_once(state: Row) -> None:
    """Print one frame of any height."""
    if sys.stdout.isatty():
        console = Console()
        console.print(Text("\n").join(frame(state, console.width)))
    else:
        print("\n".join(line.plain for line in frame(state)))


def watch(monitor: Monitor, interval_s: float) -> None:
    """Draw until q, Ctrl-C or SIGTERM."""
    console = Console()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        while _draw_until_key(console, monitor, interval_s) == SUSPEND:
            os.kill(0, signal.SIGTSTP)


def _draw_until_key(console: Console, monitor: Monitor, interval_s: float) -> str:
    only, due, drawn = "", 0.0, None
    with _single_keys(), console.screen() as screen:
        while True:
            if time.monotonic() >= due:
                state, due = monitor.snapshot(), time.monotonic() + interval_s
            if drawn != (wanted := (due, only, console.size)):
                console.control(Control.home())
                screen.update(_picture(state, console.width, console.height, only))
                drawn = wanted
            key = _key(min(LOOK_S, max(0, due - time.monotonic())))
            if key in ("q", SUSPEND):
                return key
            if key in KEYS:
                only = "" if key in ("a", only) else key


def _picture(state: Row, width: int, height: int, only: str) -> Text:
    lines = frame(state, width, height - 1, only)
    keys = Text("  ").join(Text.assemble((f" {key} ", "reverse"), f" {what}") for key, what in KEYS.items())
    return Text("\n", no_wrap=True, overflow="ellipsis").join([*lines, *[Text()] * (height - 1 - len(lines)), keys])


def _key(timeout_s: float) -> str:
    if not select.select([sys.stdin], [], [], timeout_s)[0]:
        return ""
    return os.read(sys.stdin.fileno(), 1).decode("latin-1") or "q"


@contextlib.contextmanager
def _single_keys() -> Iterator[None]:
    """Ctrl-Z becomes a key like the others, so the shell gets its screen back before this program stops."""
    before, mode = termios.tcgetattr(sys.stdin), termios.tcgetattr(sys.stdin)
    mode[tty.LFLAG] &= ~(termios.ECHO | termios.ICANON)
    mode[tty.CC][termios.VSUSP], mode[tty.CC][termios.VMIN] = 0, 1
    try:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, mode)
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
