"""Text of users for people: names, programs, and whatever else comes from clients, disks and other hosts.

It may contain line feeds, codes that a terminal obeys, and characters that cannot be seen. Code that prints or logs
such text passes it through here. JSON keeps the exact text.
"""

from __future__ import annotations

import shlex

#: Python takes these for printable, and they look like nothing or like a blank.
_UNSEEN = frozenset("\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0")
_LONGEST_QUOTED = 1200  #: the longest valid name is that of a lock, with four characters for each byte


def one_line(text: str) -> str:
    """Return ``text`` as one line that is nothing but text. Letters of all scripts stay.

    What breaks lines, moves the cursor, turns the direction of writing or cannot be seen appears as ``\\n``,
    ``\\x1b`` or ``\\u202e``.
    """
    if text.isascii() and text.isprintable():
        return text
    # Not the codec unicode_escape: its first use opens a file, and a daemon may have no descriptor left.
    return "".join(c if c.isprintable() and c not in _UNSEEN else ascii(c)[1:-1] for c in text)


def as_word(text: str) -> str:
    """Return the same for a place among other words: in quotes, unless it is one word itself."""
    line = one_line(text)
    return line if line and line == text and " " not in text else one_line(repr(text))


def quoted(name: object) -> str:
    """Return the ``repr`` of a caller's name whose length is unchecked. Of an oversized one, that is the start."""
    if isinstance(name, str | bytes) and len(name) > _LONGEST_QUOTED:
        return f"{name[:32]!r}..."
    return repr(name)


def process_text(pid: int, program: str) -> str:
    """Name a client in a message. ``pid`` is 0 if the node does not know it, as for a remote client."""
    return f"process {pid} ({program})" if pid else f"client {program}"


def process_at(pid: int, program: str, node: object) -> str:
    """Name a client and its node. Without a ``pid``, the process may be on another host than the node."""
    return f"{process_text(pid, as_word(program or '?'))} {'of' if pid else 'via'} node {node}"


def dlm_command(verb: str, name: str, space: str = "default", options: str = "") -> str:
    """Return a ``dlm`` command about one name that can be pasted into a shell."""
    quoted = shell_words(space).removeprefix("-- ")  # the value of an option needs no separator
    return f"dlm {verb} {'' if space == 'default' else f'--space {quoted} '}{shell_words(name, options)}"


def break_command(name: str, fence: int, space: str = "default") -> str:
    """Return the command that breaks one holder's lock. With the token, it spares a successor if it is run late."""
    return dlm_command("break", name, space, f"--fence {fence}")


def shell_words(name: str, options: str = "") -> str:
    """Return ``name`` as an argument of a command that people paste into a shell, and its ``options``.

    A name that looks like an option comes last, behind ``--``.
    """
    if one_line(name) == name:
        quoted = shlex.quote(name)
    else:
        data = name.encode(errors="surrogateescape")
        quoted = "$'" + "".join(chr(c) if bytes([c]).isalnum() else f"\\{c:03o}" for c in data) + "'"
    return " ".join(filter(None, (options, "--", quoted) if name.startswith("-") else (quoted, options)))


def duration(us: int) -> str:
    """Return a time roughly: ``0.4 s``, ``3 s``, ``54 min``, ``5 h``, ``12 d``."""
    seconds = us / 1_000_000
    for unit, size in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.1f} s" if seconds < 2.95 else f"{seconds:.0f} s"


def setting(value: object) -> str:
    """Return a value as the configuration file has it, without quotes."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def size_text(size: int) -> str:
    """Return a number of bytes for people, such as ``1.5 MiB``."""
    unit, shift = ("MiB", 20) if size >= 1 << 20 else ("KiB", 10) if size >= 1 << 10 else ("bytes", 0)
    return f"{round(size / (1 << shift), 1):g} {unit}"
