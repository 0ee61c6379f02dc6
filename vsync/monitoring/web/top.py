"""The terminal of ``vsync top``: it draws frames and reads keys."""

from __future__ import annotations

import contextlib
import os
import re
import select
import signal
import sys
import termios
import textwrap
import time
import tty
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from rich.console import Console
from rich.control import Control
from rich.text import Text

from vsync.helpers.clock import boot_us
from vsync.helpers.text import duration
from vsync.helpers.text_table import Column, fit, lines
from vsync.monitoring.extension import Row
from vsync.monitoring.web.monitor import Monitor

# -- frame -----------------------------------------------------------------------------------------------------
# One frame of ``vsync top``: a snapshot as lines that fit a screen.

PARTS = {"f": "findings", "w": "waits", "n": "nodes", "v": "views"}  #: by the key that shows one alone
COLOURS = {"ok": "green", "warning": "yellow", "critical": "red", "unknown": "magenta"}
PROSE_WIDTH = 80  #: in a pipe
WEIGHTS = {"f": 2, "w": 1, "n": 2, "v": 6}  #: a part with twice the weight gets half the lines


@dataclass(slots=True)
class Scroll:
    """The position in the part that scrolls. ``frame`` sets ``page`` and ``end``."""

    first: int = 0  #: rows above the screen
    page: int = 1  #: rows on the screen
    end: int = 0  #: the largest ``first``

    def move(self, rows: int) -> None:
        """Go down, or up if ``rows`` is negative."""
        self.first = max(0, min(self.first + rows, self.end))


def frame(
    state: Row, width: int | None = None, height: int = sys.maxsize, only: str = "", scroll: Scroll | None = None
) -> list[Text]:
    """Return the lines. Without a ``width`` no cell is cut. ``only`` is a key of ``PARTS``.

    The waits scroll; if they fit, the first part that does not.
    """
    parts = {"f": _findings(state["findings"], width)}
    if cluster := state["cluster"]:
        parts["w"] = _waits(state["locks"], width)
        parts["n"] = _nodes(cluster["nodes"], width)
        parts["v"] = _views(cluster["history"], width)
    parts = (
        {only: parts.get(only) or [Text(f"No {PARTS[only]}.")]} if only else {k: v for k, v in parts.items() if v}
    )
    result = _head(state, width)
    shares = _shares({key: len(part) for key, part in parts.items()}, height - len(result) - len(parts))
    cut = [key for key, part in parts.items() if len(part) > shares[key]]
    scrolling = next((key for key in ("w", *cut) if key in cut and shares[key] > 1), "")
    for key, part in parts.items():
        if key in cut:
            part = _shortened(part, shares[key], key, scroll if key == scrolling else None, width)
        result += [Text(), *(Text(line.plain, "dim") if state["gone"] and key != "f" else line for line in part)]
    return result[:height]


def _shortened(part: list[Text], room: int, key: str, scroll: Scroll | None, width: int | None) -> list[Text]:
    """The titles of a table stay if a row has room, too, and then the notes below it."""
    titles, notes = ([line for line in part if line.style == style] for style in ("bold", "dim"))
    rows = part[len(titles) : len(part) - len(notes)] or notes
    titles = titles if room >= 3 else []
    notes = notes if room >= len(notes) + 3 else []
    page = room - len(titles) - len(notes) - 1
    if scroll is None:
        first, left = 0, len(part) - room + 1
        hint = f"({left} more lines of {PARTS[key]}: press {key})"
    else:
        scroll.page, scroll.end = page, max(0, len(rows) - page)
        scroll.move(0)
        first = scroll.first
        where = f"{'lines' if key == 'f' else PARTS[key]} {first + 1}-{min(first + page, len(rows))} of {len(rows)}"
        hint = f"({where}: scroll with arrows, j/k, PgUp/PgDn, Home/End)"
        if width is not None and len(hint) > width:
            hint = f"({where}: j/k)"
    return [*titles, *rows[first : first + page], Text(hint, "dim"), *notes]


def _shares(needs: dict[str, int], room: int) -> dict[str, int]:
    """Deal the lines out in rounds. Waits get most; views get fewest, as they are the past."""
    shares = dict.fromkeys(needs, 1)
    while sum(shares.values()) < room and (short := [key for key in needs if shares[key] < needs[key]]):
        shares[min(short, key=lambda key: shares[key] * WEIGHTS[key])] += 1
    if shares.get("v") == 2 < needs["v"] and shares.get("w", 0) < needs.get("w", 0):  # no room for their titles
        shares["v"], shares["w"] = 1, shares["w"] + 1
    return shares


def _head(state: Row, width: int | None) -> list[Text]:
    cluster = state["cluster"]
    verdict = state["level"].upper(), f"bold reverse {COLOURS[state['level']]}"
    if state["gone"]:
        age = f" The data shown is {duration(boot_us() - state['taken_us'])} old." if cluster else ""
        return [Text.assemble(verdict, (f"  The daemon does not answer.{age}", "bold"))]
    members = f"{sum(node['member'] for node in cluster['nodes'])} of {len(cluster['nodes'])} members"
    view = f"{'Primary' if cluster['primary'] else 'NON-PRIMARY'} view for {cluster['since']}"
    figures = {
        "Table entries": cluster["names"],
        "Waiting": state["locks"].get("total"),
        "On standby": state["locks"].get("standbys") or None,
        "Grants/s": cluster["grants_per_s"],
    }
    return [
        Text.assemble(verdict, "  ", (cluster["name"], "bold"), f", seen from {cluster['node']}"),
        *_prose(f"{view}, {members}, {cluster['votes']}" if cluster["view"] else "No view yet", width),
        *_margin(cluster["margin"], width),
        *_prose("   ".join(f"{title} {value:,}" for title, value in figures.items() if value is not None), width),
    ]


def _margin(margin: Row | None, width: int | None) -> list[Text]:
    if margin is None:
        return []
    nodes = f"{margin['nodes']} node{'' if margin['nodes'] == 1 else 's'}"
    return _prose(f"Fault tolerance: {nodes} ({margin['text']})", width, "" if margin["nodes"] else "yellow")


def _findings(findings: Sequence[Row], width: int | None) -> list[Text]:
    result = []
    for each in findings:
        result += _prose(f"{each['level'].upper()}: {each['cause']}", width, COLOURS[each["level"]])
        if each.get("uncertainty"):
            result += _prose(f"  unsure: {each['uncertainty']}", width)
        result += _prose(f"  -> {each['remedy']}", width)
    return result


def _nodes(nodes: Sequence[Row], width: int | None) -> list[Text]:
    """Nodes in trouble come first, so that a small screen has them."""
    rows = []
    for node in nodes:
        deaf = [each["name"] for each in nodes if each["member"] and node["paths"].get(str(each["id"])) == "broken"]
        hears = f"not {', '.join(deaf)}" if deaf else "all members" if node["uptime"] else None
        links = "this node" if node["local"] else ", ".join(link["text"] for link in node["links"])
        troubled = deaf or not all(link["up"] for link in node["links"])
        cells = node["name"], node["state"], node["version"], node["uptime"], node["pauses"], links, hears
        rows.append(("red" if not node["member"] else "yellow" if troubled else "", cells))
    rows.sort(key=lambda row: not row[0])
    return _table(("NODE", "STATE", "VERSION", "UPTIME", "PAUSES", "LINKS", "HEARS"), rows, width)


def _waits(locks: Row, width: int | None) -> list[Text]:
    if not locks.get("total"):
        return _prose(locks.get("problem", "No request waits for another lock."), width)
    rows = []
    for wait in locks["waits"]:
        more = len(wait["by"][1:]) + wait["others"]
        by = "".join(map(_program, wait["by"][:1])) + (f" +{more}" if more else "")
        asked = wait["asked"] + (f" x{wait['requests']}" if wait["requests"] > 1 else "")
        rows.append(("", (wait["waited"], wait["space"], wait["name"], asked, _program(wait), by)))
    result = _table(("WAITED", "SPACE", "NAME", "MODE", "PID/PROGRAM", "WAITS FOR"), rows, width)
    if missing := locks["total"] - sum(wait["requests"] for wait in locks["waits"]):
        result += _prose(f"({missing} more, {locks['hidden']} of them in restricted lockspaces)", width, "dim")
    return result


def _program(row: Row) -> str:
    pid = f"{row['pid']}/" if row["pid"] else ""
    return f"{pid}{row['program']}@{row['node']}"  # a narrow column keeps both ends


def _views(history: Sequence[Row], width: int | None) -> list[Text]:
    rows = [
        (
            "" if view["primary"] else "red",
            (view["ago"], view["members"], "yes" if view["primary"] else "no", view["text"]),
        )
        for view in history
    ]
    return _table(("AGO", "MEMBERS", "PRIMARY", "VIEW CHANGE"), rows, width)


def _table(titles: Sequence[str], rows: Sequence[tuple[str, Sequence[object]]], width: int | None) -> list[Text]:
    """Each row is a style and its cells."""
    if not rows:
        return []
    texts = [["-" if cell is None else str(cell) for cell in cells] for _, cells in rows]
    whole = [Column(cells, False, right=False, wraps=False) for cells in zip(titles, *texts, strict=True)]
    kept = whole if width is None else fit(whole, width, ())
    result = list(map(Text, lines(kept), ["bold", *(style for style, _ in rows)]))
    missing = {
        "Left out": [column.cells[0] for column in whole if column not in kept],
        "Cut": [column.cells[0] for column in kept if column.width < column.needed],
    }
    if said := "".join(f"{how}: {', '.join(which)}. " for how, which in missing.items() if which):
        result += _prose(f"({said}See vsync top | cat)", width, "dim")
    return result


def _prose(text: str, width: int | None, style: str = "") -> list[Text]:
    wrapped = textwrap.wrap(text, max(width or PROSE_WIDTH, 20), subsequent_indent=" " * 5, break_on_hyphens=False)
    return [Text(line, style) for line in wrapped]


# -- top -------------------------------------------------------------------------------------------------------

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
