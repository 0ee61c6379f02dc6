"""The terminal of ``vsync top``: it draws frames and reads keys."""

from __future__ import annotations

import contextlib
import os
import re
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

from vsync.monitoring.extension import Row
from vsync.monitoring.web.frame import PARTS, Scroll, frame
from vsync.monitoring.web.monitor import Monitor

KEYS = {**PARTS, "a": "all", "j/k": "scroll", "q": "quit"}
LOOK_S = 0.2  #: for another size of the terminal
SUSPEND = "\x1a"  #: Ctrl-Z
#: Terminals differ in what they send for arrows, Home and End.
SEQUENCES = {
    "[A": "k", "OA": "k", "[B": "j", "OB": "j", "[5~": "PgUp", "[6~": "PgDn",
    "[H": "Home", "OH": "Home", "[1~": "Home", "[7~": "Home", "[F": "End", "OF": "End", "[4~": "End", "[8~": "End",
}  # fmt: skip
UNFINISHED = re.compile(r"\x1b(\[[\d;]*|O)?")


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
    only, due, drawn, scroll = "", 0.0, None, Scroll()
    with _single_keys(), console.screen() as screen:
        while True:
            if time.monotonic() >= due:
                state, due = monitor.snapshot(), time.monotonic() + interval_s
            if drawn != (wanted := (due, only, scroll.first, console.size)):
                console.control(Control.home())
                screen.update(_picture(state, console.width, console.height, only, scroll))
                drawn = wanted
            key = _key(min(LOOK_S, max(0, due - time.monotonic())))
            if key in ("q", SUSPEND):
                return key
            if key == "a" or key in PARTS:
                only, scroll, drawn = "" if key in ("a", only) else key, Scroll(), None
            page, end = scroll.page, scroll.end
            scroll.move({"j": 1, "k": -1, "PgDn": page, "PgUp": -page, "End": end, "Home": -end}.get(key, 0))


def _picture(state: Row, width: int, height: int, only: str, scroll: Scroll) -> Text:
    lines = frame(state, width, height - 1, only, scroll)
    keys = Text("  ").join(Text.assemble((f" {key} ", "reverse"), f" {what}") for key, what in KEYS.items())
    return Text("\n", no_wrap=True, overflow="ellipsis").join([*lines, *[Text()] * (height - 1 - len(lines)), keys])


def _key(timeout_s: float) -> str:
    """Return a letter or a value of ``SEQUENCES``; nothing for another key, or after the time."""
    key = _byte(timeout_s)
    while UNFINISHED.fullmatch(key) and (more := _byte(LOOK_S)):
        key = more if key == "\x1b" and more not in "[O" else key + more  # Esc alone means nothing
    return SEQUENCES.get(key[1:], "") if key.startswith("\x1b") else key


def _byte(timeout_s: float) -> str:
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
