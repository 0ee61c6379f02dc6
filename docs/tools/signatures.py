"""Signatures as a caller sees them: with public names, concrete types and true defaults.

The classes for threads and for asyncio share generic base classes, so their annotations cannot be shown verbatim.
"""

from __future__ import annotations

import enum
import inspect
import re
from collections.abc import Iterator, Mapping
from typing import Any, TypeVar, get_args

from sphinx.util.typing import stringify_annotation

import dlm
from dlm.recipes.lock_object import LockObject
from docs.tools.api import INTERNAL, PUBLIC, own_bases

_PUBLIC_NAMES = {f"{it.__module__}.{it.__name__}": name for name, it in PUBLIC.items() if isinstance(it, type)}
#: What a program passes for each protocol.
_PROTOCOLS = {
    **dict.fromkeys(["Embedded", "_Embedded", "HasAsyncChannel", "HasChannel"], "vsync.Node"),
    "Joins": "~vsync.Client | ~vsync.Node",
    "SupportsFloat": "float",
}


class _Source(str):
    """Text that ``inspect.Signature`` prints without quotes."""

    def __repr__(self) -> str:
        return str(self)


def signature(function: Any, owner: type = object) -> str:
    """Return the parameters and the return type of a function, a constructor, or a method of ``owner``."""
    found, inner = inspect.signature(function), inspect.unwrap(function)
    parameters = [
        each.replace(
            annotation=_Source(type_text(each.annotation, inner.__globals__, owner)), default=_default(each)
        )
        for each in list(found.parameters.values())[owner is not object and not inspect.ismethod(function) :]
    ]
    if inner.__name__ == "__init__":
        return str(inspect.Signature(list(_without_internal(parameters, owner))))
    # Only type checkers see the overloads of Lock.acquire.
    result = "T | None" if inner is LockObject._acquire else found.return_annotation
    if inner is not function:  # blocking() runs a flow, and contextmanager() wraps a generator
        result = re.sub(r"^Flow\[(.*)\]$", r"\1", result)
    result = type_text(result, inner.__globals__, owner)
    if inspect.isgeneratorfunction(inner) and not inspect.isgeneratorfunction(function):
        result = result.replace("collections.abc.Iterator", "contextlib.AbstractContextManager")
    return f"{inspect.Signature(parameters)} -> {result}"


def type_text(annotation: Any, namespace: Mapping[str, Any], owner: type) -> str:
    """Return an annotation from a module's ``namespace``, with its aliases and type variables resolved."""
    names = {**vars(dlm), **namespace, "Self": owner}  # dlm has what modules import only for type checkers
    arguments = [
        it for base in own_bases(owner) for each in getattr(base, "__orig_bases__", ()) for it in get_args(each)
    ]
    for name, variable in namespace.items():
        if isinstance(variable, TypeVar) and variable.__bound__:
            bound = stringify_annotation(variable.__bound__).partition("[")[0].rpartition(".")[2]
            fitting = (
                it for it in [*arguments, owner] if bound in [b.__name__ for b in getattr(it, "__mro__", ())]
            )
            names[name] = next(fitting, variable)
    text = stringify_annotation(eval(getattr(annotation, "__forward_arg__", annotation), names), "fully-qualified")
    text = re.sub(r" \| (\S+\.Unchanged|types\.EllipsisType|ellipsis)\b", "", text)  # types of the default "..."
    text = text.replace("[[~P],", "[P,").replace("[[P],", "[P,")  # Sphinx puts a ParamSpec in a list
    return re.sub(r"\w+(?:\.\w+)+", lambda name: _link(name[0]), text)


def _without_internal(parameters: list[inspect.Parameter], owner: type) -> Iterator[inspect.Parameter]:
    """Omit the internal fields of a dataclass. A caller must then pass the later ones by keyword."""
    name, omitted = _PUBLIC_NAMES[f"{owner.__module__}.{owner.__name__}"], False
    for each in parameters:
        if f"{name}.{each.name}" in INTERNAL:
            omitted = True
        else:
            yield each.replace(kind=inspect.Parameter.KEYWORD_ONLY) if omitted else each


def _link(name: str) -> str:
    if name.startswith("_asyncio."):  # to tell its Future from that of concurrent.futures
        return name[1:]
    return _PROTOCOLS.get(name.rpartition(".")[2]) or f"~{_PUBLIC_NAMES.get(name, name)}"


def _default(parameter: inspect.Parameter) -> object:
    value = parameter.default
    if isinstance(value, dlm.Mode):
        return _Source(f"Mode.{value.name}")
    if isinstance(value, enum.Flag):
        return value.value
    if parameter.name == "permissions" and isinstance(value, int):
        return _Source(oct(value))
    if value is ... or (value is not parameter.empty and repr(value).startswith("<")):
        return _Source("...")
    return dict(value) if isinstance(value, Mapping) else value
