"""Which names and members are public."""

from __future__ import annotations

import inspect
import re
from functools import partial
from types import ModuleType
from typing import Any

import dlm
import vsync
from dlm.testing import clusters

PACKAGES = (dlm, vsync, clusters)
#: What ``dlm`` only passes on for its dictionaries is described once, as a part of ``vsync``.
PUBLIC = {
    f"{each.__name__}.{name}": getattr(each, name)
    for each in PACKAGES
    for name in each.__all__
    if not (each is dlm and name in vsync.__all__ and getattr(dlm, name) is getattr(vsync, name))
}

#: Classes that a program instantiates, as it does their asyncio counterparts. Other constructors are internal.
CONSTRUCTED = {
    "dlm.Client", "dlm.FencedResource", "dlm.Lockspace", "dlm.testing.clusters.DaemonCluster",
    "dlm.testing.clusters.MemoryCluster", "vsync.AsyncClient", "vsync.Client", "vsync.ClusterConfig", "vsync.Node",
    "vsync.Peer", "vsync.Replica", "vsync.ReplicatedDict", "vsync.Timing", "vsync.TransportConfig",
}  # fmt: skip


def is_constructed(name: str) -> bool:
    """Return whether the constructor of a public class is public, too."""
    return bool({name, name.replace("Async", "")} & CONSTRUCTED)


def own_bases(kind: type) -> list[type]:
    """Return the class and those of its bases that belong to this project."""
    return [base for base in kind.__mro__ if base.__module__.startswith(("dlm.", "vsync."))]


def constructor_source(kind: type) -> str:
    """Return the source of the class's own ``__init__``; empty if it has none, or a generated one."""
    function = vars(kind).get("__init__")
    return inspect.getsource(function) if function and function.__code__.co_filename.endswith(".py") else ""


def members(package: ModuleType, name: str) -> dict[str, Any]:
    """Return the public methods and properties of a class, and its attributes with the value ``None``.

    Inherited members are included.
    """
    kind = getattr(package, name)
    found: dict[str, Any] = dict.fromkeys(getattr(kind, "__members__", ()))
    for base in own_bases(kind):
        assigned = re.findall(r"\bself\.(\w+)(?=(?:, self\.\w+)*(?:: .+)? = )", constructor_source(base))
        for key in [*inspect.get_annotations(base), *assigned, *vars(base)]:
            value = vars(base).get(key)
            is_descriptor = isinstance(value, property | classmethod | staticmethod | partial)
            is_code = is_descriptor or inspect.isfunction(value)
            found.setdefault(key, value if is_code else None)
    return {key: value for key, value in found.items() if not key.startswith("_")}
