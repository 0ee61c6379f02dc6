"""The page of exceptions."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from types import ModuleType

import dlm
import vsync
from docs.tools.text import codes, sentence, with_fields

#: The values of ``error.rule``. tests/repo/test_reference.py compares them with the source.
RULES = {
    "E1": "no such mode",
    "E2": "a name that is empty or too long",
    "E3": "`CANCEL` outside `unlock`",
    "E4": "`QUECVT` or `CONVDEADLK` without a conversion; `CONVDEADLK` with `NOQUEUE`",
    "E5": "`EXPEDITE` with a conversion, `NOQUEUE`, or another mode than NL",
    "E7": "a value block that is too long, or missing where `VALBLK` writes",
    "E8": "conversion of an unknown, released or lost lock",
    "E9": "`QUECVT` neither upwards nor between PR and CW",
    "E10": "the lock is waiting or converting",
    "E11": "no such lockspace or session, or it is closed",
    "E13": "locks have no parents and no ranges",
    "E20": "flags that `unlock` does not take",
    "E21": "unlock, cancel or check of an unknown or released lock",
    "E22": "a second unlock",
    "E23": "a second `CANCEL` or `FORCEUNLOCK`; `CANCEL` during an unlock",
    "L2": "a value for a conversion that writes none",
    "P3": "`ORPHAN` with a conversion",
    "P4": "purge of another process that is still connected",
}


def is_exception(thing: object) -> bool:
    """True for a class of exceptions."""
    return isinstance(thing, type) and issubclass(thing, BaseException)


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Exceptions"
    yield "An indented exception is a subclass. Python's own bases stand in parentheses."
    for package, root in ((dlm, dlm.DLMError), (vsync, vsync.VsyncError)):
        yield f"## `{package.__name__}`"
        yield "\n".join(_tree(package, root, 0))
    yield "## Rules"
    yield "`error.rule` of a `DLMError` is empty, or names the mistake ([modes and flags](../modes.md)):"
    yield "\n".join(f"- `{rule}`: {meaning}." for rule, meaning in RULES.items())


def _tree(package: ModuleType, kind: type, depth: int) -> Iterator[str]:
    public = [each for name in sorted(package.__all__) if is_exception(each := getattr(package, name))]
    bases = [base.__name__ for base in kind.__bases__ if base.__module__ == "builtins"]
    inherited = _attributes(_parent(kind, public)) if depth else []
    own = [name for name in _attributes(kind) if name not in inherited]
    yield (
        f"{'  ' * depth}- **`{kind.__name__}`**{f' ({codes(bases)})' if bases else ''}: "
        f"{with_fields(sentence(kind.__doc__, kind.__name__), own)}"
    )
    for child in public:
        if _parent(child, public) is kind:
            yield from _tree(package, child, depth + 1)


def _parent(kind: type, public: list[type]) -> type:
    return next((base for base in kind.__mro__[1:] if base in public), Exception)


def _attributes(kind: type) -> list[str]:
    """Return the attributes of an exception and of its bases."""
    if not issubclass(kind, dlm.DLMError | vsync.VsyncError):
        return []
    of_class = [name for name, value in vars(kind).items() if not inspect.isroutine(value)]
    names = [*_attributes(kind.__mro__[1]), *of_class, *vars(kind(""))]
    return [name for name in dict.fromkeys(names) if not name.startswith("_")]
