"""The page of exceptions: their hierarchy, their descriptions and the rule ids."""

from __future__ import annotations

from collections.abc import Iterator

import dlm
import vsync
from docs.tools.api import PUBLIC
from docs.tools.api_pages import entry
from docs.tools.text import codes

#: The values of ``error.rule``. tests/repo/test_reference.py compares them with the source.
RULES = {
    "E1": "The lock mode does not exist",
    "E2": "The lock name is empty or too long",
    "E3": "`CANCEL` was passed to a call other than `unlock`",
    "E4": "`QUECVT` or `CONVDEADLK` was used outside a conversion, or `CONVDEADLK` was combined with `NOQUEUE`",
    "E5": "`EXPEDITE` was used in a conversion, with `NOQUEUE`, or with a mode other than NL",
    "E7": "The value block is too long, or it is missing although `VALBLK` would write it",
    "E8": "The lock to convert is unknown, released or lost",
    "E9": "`QUECVT` was used in a conversion that is neither to a stronger mode nor between PR and CW",
    "E10": "The lock is still waiting to be granted or converted",
    "E11": "The lockspace or session does not exist or is closed, or the lockspace name is invalid",
    "E13": "The request has a parent lock or a range; neither is supported",
    "E20": "`unlock` does not accept these flags",
    "E21": "The lock to unlock, cancel or check is unknown or already released",
    "E22": "The lock is already being unlocked",
    "E23": "`CANCEL` or `FORCEUNLOCK` was repeated, or `CANCEL` was used while an unlock was in progress",
    "L2": "A value was passed to a conversion that does not write the value block",
    "P3": "`ORPHAN` was used in a conversion, or the user is not permitted to adopt the orphan",
    "P4": "The process to purge is a different one that is still connected, or the user may not purge its locks",
}


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    yield "# Exceptions"
    yield "Each list shows subclasses indented below their base class, and built-in base classes in parentheses."
    for package, root in (("dlm", dlm.DLMError), ("vsync", vsync.VsyncError)):
        tree = list(_tree(package, root))
        yield f"## `{package}`"
        yield "\n".join(f"{'  ' * depth}- `{name}`{_built_in_bases(PUBLIC[name])}" for name, depth in tree)
        yield from (entry(name, "exceptions.md") for name, _ in tree)
    yield "## Rules"
    yield (
        "The attribute `rule` of a `dlm.DLMError` is either empty or the id of the rule that the call violated.\n"
        "[Modes and flags](../modes.md) explains the terms."
    )
    yield "\n".join(["| Rule | Meaning |", "|---|---|", *(f"| `{id_}` | {text}. |" for id_, text in RULES.items())])


def _tree(package: str, kind: type, depth: int = 0) -> Iterator[tuple[str, int]]:
    """Yield the name and depth of an exception and of its subclasses, if the package exports them."""
    if PUBLIC.get(name := f"{package}.{kind.__name__}") is kind:
        yield name, depth
        depth += 1
    children: list[type] = kind.__subclasses__()
    for child in sorted(children, key=lambda each: each.__name__):
        yield from _tree(package, child, depth)


def _built_in_bases(kind: type) -> str:
    bases = [base.__name__ for base in kind.__bases__ if base.__module__ == "builtins"]
    return f" ({codes(bases)})" if bases else ""
