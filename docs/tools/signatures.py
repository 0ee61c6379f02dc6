"""Signatures as a caller sees them: with public names, concrete types and true defaults.

The classes for threads and for asyncio share generic base classes, so their annotations cannot be shown verbatim.
"""

from __future__ import annotations

import enum
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import is_dataclass
from types import UnionType
from typing import Any, ForwardRef, Literal, ParamSpec, TypeVar, Union, get_args, get_origin

import dlm
from dlm.recipes.lock_object import LockObject
from docs.tools.api import PUBLIC, constructor_source, members, own_bases

_PUBLIC_NAMES = {it: name for name, it in PUBLIC.items() if isinstance(it, type)}
#: How to show the classes that signatures have but no package exports. A protocol is shown as what programs pass.
_OTHER_NAMES = {
    **{name: name for name in ["Channel", "ClientOptions", "LockOptions", "QuorumConfig", "Service", "Transport"]},
    **dict.fromkeys(["Embedded", "_Embedded", "HasAsyncChannel", "HasChannel"], "vsync.Node"),
    "Joins": "vsync.Client | vsync.Node",
    "SupportsFloat": "float",
    "NoneType": "None",
    **dict.fromkeys(["Unchanged", "ellipsis", "EllipsisType"], ""),  # the types of the default "..."
}


def signature(name: str, function: Any, owner: type = object) -> str:
    """Return the signature of a function, or of a constructor or method of ``owner``, under ``name``."""
    found, inner = inspect.signature(function), inspect.unwrap(function)
    parameters = list(found.parameters.values())[owner is not object and not inspect.ismethod(function) :]
    if inner.__name__ == "__init__":
        parameters, result = list(_without_internal(parameters, owner)), ""
    else:
        result = f" -> {_result(function, owner)}"
    texts, starred = [], False
    for each in parameters:
        stars = "**" if each.kind is each.VAR_KEYWORD else "*" if each.kind is each.VAR_POSITIONAL else ""
        if each.kind is each.KEYWORD_ONLY and not starred:
            texts.append("*")
        starred = each.kind >= each.VAR_POSITIONAL
        texts.append(f"{stars}{each.name}: {_type(each.annotation, inner.__globals__, owner)}{_default(each)}")
    if positional := sum(each.kind is each.POSITIONAL_ONLY for each in parameters):
        texts.insert(positional, "/")
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        name = f"async {name}"
    if inspect.ismethod(function):
        name = f"@classmethod\n{name}"
    line = f"{name}({', '.join(texts)}){result}"
    return line if len(line) <= 88 else f"{name}(\n" + "".join(f"    {text},\n" for text in texts) + f"){result}"


def attribute_type(kind: type, key: str) -> str:
    """Return the type of a property or attribute, or that of the parameter or constant assigned to it."""
    if isinstance(value := getattr(kind, key, None), property):
        return _result(value.fget, kind)
    for base in own_bases(kind):
        source, annotation = constructor_source(base), inspect.get_annotations(base).get(key)
        if declared := re.search(rf"self\.{key}: (.+?) = ", source):
            annotation = declared[1]
        elif copied := re.search(rf"self\.{key} = (\w+)(?:\n|  #)", source):
            annotation = annotation or vars(base)["__init__"].__annotations__.get(copied[1])
        if annotation:
            return _type(annotation, vars(sys.modules[base.__module__]), kind)
    is_known = type(value) in (bool, float, int, str, *_PUBLIC_NAMES) and type(value) is not kind
    return _class_name(type(value)) if is_known else ""


def _result(function: Any, owner: type) -> str:
    inner = inspect.unwrap(function)
    # Only type checkers see the overloads of Lock.acquire.
    result = "T | None" if inner is LockObject._acquire else inspect.signature(function).return_annotation
    if inner is not function:  # blocking() runs a flow, and contextmanager() wraps a generator
        result = re.sub(r"^Flow\[(.*)\]$", r"\1", result)
    result = _type(result, inner.__globals__, owner)
    if inspect.isgeneratorfunction(inner) and not inspect.isgeneratorfunction(function):
        return result.replace("Iterator", "AbstractContextManager")
    return result


def _type(annotation: Any, namespace: Mapping[str, Any], owner: type) -> str:
    """Return an annotation from a module's ``namespace``, with its aliases and type variables resolved."""

    def text(it: Any) -> str:
        if isinstance(it, ForwardRef):
            return text(it.__forward_arg__)
        if isinstance(it, str):  # dlm has what modules import only for type checkers
            return text(eval(it, {**vars(dlm), **namespace, "Self": owner}))
        if isinstance(it, list):
            return f"[{', '.join(map(text, it))}]"
        if isinstance(it, TypeVar | ParamSpec):
            return _variable(it, owner)
        origin, arguments = get_origin(it), get_args(it)
        # Alternatives are sorted, because the caches of typing make their order depend on what was imported first.
        if origin in (Union, UnionType):
            return " | ".join(sorted({*map(text, arguments)} - {""}, key=lambda name: (name == "None", name)))
        if origin is Literal:
            return f"Literal[{', '.join(sorted(map(repr, arguments)))}]"
        if arguments:
            return text(origin) + text(list(arguments))
        return "..." if it is ... else "None" if it is None else _class_name(it)

    return text(annotation)


def _variable(variable: TypeVar | ParamSpec, owner: type) -> str:
    """Return the class for which a bounded type variable stands in ``owner``, or else the variable's name."""
    bound = getattr(variable.__bound__, "__forward_arg__", None) or getattr(variable.__bound__, "__name__", "")
    given = [
        it for base in own_bases(owner) for each in getattr(base, "__orig_bases__", ()) for it in get_args(each)
    ]
    for candidate in [*given, owner]:
        if bound.partition("[")[0] in [base.__name__ for base in getattr(candidate, "__mro__", ())]:
            return _class_name(candidate)
    return variable.__name__


def _class_name(kind: Any) -> str:
    if name := _PUBLIC_NAMES.get(kind, _OTHER_NAMES.get(kind.__name__)):
        return name
    package = kind.__module__.lstrip("_").partition(".")[0]
    if name is None and package not in sys.stdlib_module_names:
        raise LookupError(f"a public signature has {kind}, which is not exported")
    prefix = {"asyncio": "asyncio.", "concurrent": "concurrent.futures."}.get(package, "")  # both have a Future
    return prefix + kind.__name__ if name is None else name


def _without_internal(parameters: list[inspect.Parameter], owner: type) -> Iterator[inspect.Parameter]:
    """Omit the internal fields of a dataclass. A caller must then pass the later ones by keyword."""
    package, _, name = _PUBLIC_NAMES[owner].rpartition(".")
    public, omitted = members(sys.modules[package], name), False
    for each in parameters:
        if is_dataclass(owner) and each.name not in public:
            omitted = True
        else:
            yield each.replace(kind=inspect.Parameter.KEYWORD_ONLY) if omitted else each


def _default(parameter: inspect.Parameter) -> str:
    value = parameter.default
    if value is parameter.empty:
        return ""
    if isinstance(value, dlm.Mode):
        return f" = dlm.Mode.{value.name}"
    if isinstance(value, enum.Flag):
        return f" = {value.value}"
    if parameter.name == "permissions" and isinstance(value, int):
        return f" = {value:#o}"
    if value is ... or repr(value).startswith("<"):
        return " = ..."
    return f" = {dict(value) if isinstance(value, Mapping) else value!r}"
