"""The page of public names."""

from __future__ import annotations

import dataclasses
import enum
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from types import ModuleType
from typing import Any

import dlm
import vsync
from dlm.session.connection import USUAL_PATIENCE
from docs.tools.exceptions import is_exception
from docs.tools.text import codes, sentence, with_fields

#: Members without an underscore that only the packages themselves use: of any class, or of one.
INTERNAL = {
    "abandon", "announce", "arrived", "attempt", "begin_keeping", "begin_release", "call", "connection", "end_use",
    "ended", "follow", "forget", "from_answer", "from_dict", "from_row", "give_back", "gone", "has_events",
    "kept_until", "lease_rest_s", "loss_error", "loss_now", "mark_granted", "mark_lost", "mark_withdrawn",
    "may_be_kept", "note_blocking", "on_close", "on_fork", "on_push", "remark_with", "send_buffer", "serial",
    "start_leaving", "still_suspended", "take", "take_blocking", "tell", "wake", "who_with",
    "admit", "has_lost_session", "members_with_data", "reconnects", "redial", "reporter",
    "dlm.CancelOnLost.start", "dlm.CancelOnLost.stop", "vsync.AsyncGroup.permissions", "vsync.Group.permissions",
    "dlm.Client.over", "dlm.Client.session", "dlm.Client.watch", "dlm.Flag.args", "dlm.Held.again",
    "dlm.Held.blocking", "dlm.Held.entry", "dlm.Held.lost_reason", "dlm.Passage.gate", "dlm.Passage.seat",
    "dlm.Blocker.lines", "dlm.Wait.lines", "dlm.Withheld.lines", "vsync.ClusterConfig.former_keep",
    "vsync.ClusterConfig.former_lease", "vsync.ClusterConfig.stored_peers", "vsync.Client.finish_sending",
    "vsync.Client.channel", "vsync.ClusterKey.derive", "vsync.ClusterKey.secret", "vsync.Group.claim",
    "vsync.Node.async_channel", "vsync.Node.channel", "vsync.TransportConfig.with_keys",
}  # fmt: skip
GUIDES = {
    "dlm": "[Locks](../locks.md), [modes](../modes.md), [sessions](../sessions.md)",
    "vsync": "[Process groups](../process-groups.md), [replication](../replication.md)",
}


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Python API"
    yield (
        "All public names but the [exceptions](exceptions.md); `help()` tells more. Time-outs are in seconds.\n"
        "Records of `dlm` have `to_json()`. A default of `...` cannot be written as a value.\n"
        "Without `patience`, a call waits only for a [planned restart](../restarts.md#a-planned-restart) of its\n"
        "daemon; `patience=0` turns that wait off."
    )
    for package in (dlm, vsync):
        yield f"## `{package.__name__}`"
        yield f"{GUIDES[package.__name__]}."
        things = {name: getattr(package, name) for name in sorted(package.__all__)}
        things = {name: thing for name, thing in things.items() if not is_exception(thing)}
        twins = [name for name in things if name.startswith("Async")]
        classes = [name for name in things if isinstance(things[name], type) and name not in twins]
        records = [name for name in classes if _is_record(things[name])]
        yield "\n".join(_plain(name, thing) for name, thing in things.items() if not isinstance(thing, type))
        said: dict[object, str] = {}
        for name in classes:
            if name not in records:
                yield from _class(package, name, said)
        yield f"### Records and constants of `{package.__name__}`"
        yield "\n".join(_record(package, name) for name in records)
        yield f"### `{package.__name__}` with asyncio"
        yield "As the classes without `Async`, but with `await`, `async with` and `async for`."
        if package is dlm:
            yield "`cancel_on_lost=True` [cancels the block](../asyncio.md) when its lock is lost or suspended."
        yield "\n".join(_twin(package, name) for name in twins)


def members(package: ModuleType, name: str) -> dict[str, Any]:
    """Return the public methods and properties of a class, and with ``None`` its fields."""
    kind = getattr(package, name)
    found: dict[str, Any] = dict.fromkeys(_fields(kind))
    for base in kind.__mro__:
        if base.__module__.partition(".")[0] in ("dlm", "vsync") and base.__name__ != "Row":
            for key, value in vars(base).items():
                if isinstance(value, property | classmethod | staticmethod) or inspect.isfunction(value):
                    found.setdefault(key, value)
    owner = f"{package.__name__}.{name.removeprefix('Async')}"
    return {key: value for key, value in found.items() if key[0] != "_" and not {key, f"{owner}.{key}"} & INTERNAL}


def _is_record(kind: type) -> bool:
    return dataclasses.is_dataclass(kind) or issubclass(kind, enum.Enum | tuple)


def _fields(kind: type) -> list[str]:
    if issubclass(kind, enum.Enum):
        return list(kind.__members__)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    if issubclass(kind, tuple):
        return list(vars(kind)["_fields"])
    makers = [vars(base).get("__init__") for base in kind.__mro__ if base.__module__.startswith(("dlm.", "vsync."))]
    source = "".join(inspect.getsource(maker) for maker in makers if maker)
    declared = [key for base in kind.__mro__ for key in inspect.get_annotations(base) if not key.endswith("_class")]
    return sorted({*declared, *re.findall(r"\bself\.(\w+)(?:[:,]| =)", source)})


def _plain(name: str, thing: Any) -> str:
    if inspect.isfunction(thing):
        return f"- `{name}{_arguments(thing)}`: {sentence(thing.__doc__, name)}"
    return f"- `{name}`: {sentence(type(thing).__doc__, name)}"


#: Classes that a program makes itself; it gets the others from a method.
_MADE = {"dlm.Client", "dlm.FencedResource", "dlm.Lockspace", "vsync.Node", "vsync.Replica", "vsync.ReplicatedDict"}
#: Classes whose properties have a sentence each. Those of the others are named like fields.
_DETAILED = {"dlm.Client", "dlm.Held"}


def _class(package: ModuleType, name: str, said: dict[object, str]) -> Iterator[str]:
    """Give the paragraphs of a class. ``said``: members that have been explained, and at which class."""
    kind, found = getattr(package, name), members(package, name)
    full = f"{package.__name__}.{name}"
    fields = [key for key, it in found.items() if not it or (isinstance(it, property) and full not in _DETAILED)]
    found = {key: member for key, member in found.items() if key not in fields}
    yield f"### `{full}`"
    made = f"`{name}{_arguments(kind.__init__)}`: " if full in _MADE else ""
    yield made + with_fields(sentence(kind.__doc__, name), fields)
    lines = []
    earlier: dict[str, list[str]] = {}
    for key, member in found.items():
        if said.setdefault(member, name) != name:
            earlier.setdefault(said[member], []).append(key)
        else:
            lines.append(f"- {_member(kind, key)}")
    yield "\n".join([*lines, *(f"- {codes(keys)}: see `{other}`." for other, keys in earlier.items())])


def _member(kind: type, key: str) -> str:
    member = getattr(kind, key)
    text = re.sub(r"^Return (?!when )(.)", lambda start: start[1].upper(), sentence(inspect.getdoc(member), key))
    return f"`{key}{_arguments(member) if callable(member) else ''}`: {text}"


def _record(package: ModuleType, name: str) -> str:
    kind = getattr(package, name)
    names = [
        key + (_arguments(getattr(kind, key)) if member and not isinstance(member, property) else "")
        for key, member in members(package, name).items()
        if key != "to_json"
    ]
    own = None if (kind.__doc__ or "").startswith(f"{name}(") else kind.__doc__  # dataclasses make one up
    return f"- **`{name}`**: {sentence(own, name)}{f' {codes(names)}.' if names else ''}"


def _twin(package: ModuleType, name: str) -> str:
    own, other = members(package, name), members(package, name.removeprefix("Async"))
    lacks, both = [key for key in other if key not in own], [key for key in other if key in own]
    less = f" Has only {codes(both)} of `{name[5:]}`." if len(lacks) > len(both) else f" Lacks {codes(lacks)}."
    kind = getattr(package, name)
    more = [f"\n  - {_member(kind, key) if own[key] else f'`{key}`'}" for key in own if key not in other]
    plain = getattr(package, name.removeprefix("Async"))
    for key in both:
        if added := _added_arguments(getattr(kind, key, None), getattr(plain, key, None)):
            more.append(f"\n  - `{key}` also takes {codes(added)}.")
    return f"- **`{name}`**{f':{less}' if lacks else ''}{''.join(more)}"


def _added_arguments(method: object, plain: object) -> list[str]:
    """Return the optional arguments that only the asyncio version of a method has, with their defaults."""
    if not (callable(method) and callable(plain)):
        return []
    return [
        f"{name}={_Shown(name, each.default)!r}"
        for name, each in inspect.signature(method).parameters.items()
        if name not in inspect.signature(plain).parameters and each.default is not each.empty
    ]


def _arguments(function: Callable[..., Any]) -> str:
    """Return the names of the arguments with their defaults."""
    shown = [
        each.replace(
            annotation=each.empty,
            default=each.empty if each.default is each.empty else _Shown(each.name, each.default),
        )
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]
    return str(inspect.Signature(shown))


@dataclasses.dataclass(frozen=True)
class _Shown:
    """A default as a program would write it."""

    name: str
    value: object

    def __repr__(self) -> str:
        if isinstance(self.value, enum.Enum) and self.value.name:
            owner = type(self.value).__name__
            return f"{owner}.{self.value.name}" if owner in dlm.__all__ else self.value.name
        if isinstance(self.value, enum.Flag):
            return str(self.value.value)
        if self.name == "permissions" and isinstance(self.value, int):
            return oct(self.value)
        if isinstance(self.value, Mapping):
            return repr(dict(self.value))
        is_sentinel = self.value is ... or self.value is USUAL_PATIENCE or repr(self.value).startswith("<")
        return "..." if is_sentinel else repr(self.value)
