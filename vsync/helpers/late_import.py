"""Imports on first use, without mixing two releases in a program that ran during an upgrade.

A program may also lose access to its packages after it has started: through ``chroot`` or ``setuid``, or because it
has no free descriptor. So only costly parts that few programs need are imported late, such as those for asyncio.
"""

from __future__ import annotations

import os
import sys
import time
from _thread import get_ident
from collections.abc import Callable, Mapping
from importlib import import_module
from types import ModuleType
from typing import Any

FORK_WAIT_S = 2.0
POLL_S = 0.001

_importing: dict[object, int] = {}  #: for each call of ``late_import`` that is in progress, its thread


def late_import(module: str) -> ModuleType:
    """Return a module of this distribution. Raises what ``check_release`` raises."""
    check_release(module)
    call = object()
    try:
        _importing[call] = get_ident()
        return import_module(module)
    finally:
        _importing.pop(call, None)


def late_attributes(namespace: dict[str, Any], homes: Mapping[str, str]) -> Callable[[str], Any]:
    """Return a module's ``__getattr__``, which imports each name in ``homes`` from its module on first use.

    ``namespace`` is the module's ``globals()``. Define the function only at run time, because type checkers would
    accept every name.
    """

    def get(name: str) -> Any:
        if name not in homes:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        value = namespace[name] = getattr(late_import(homes[name]), name)
        return value

    return get


def _await_imports() -> None:
    """Delay a fork while another thread imports, because the child would wait forever for that module's lock.

    The wait is limited, because the other thread may itself be waiting for a module that this one is importing.
    """
    if _importing:
        deadline = time.monotonic() + FORK_WAIT_S
        while set(_importing.values()) - {get_ident()} and time.monotonic() < deadline:
            time.sleep(POLL_S)


def check_release(module: str) -> None:
    """Raise ``ImportError`` if the module is not imported yet, and another release has been installed meanwhile."""
    if module in sys.modules:
        return
    running = sys.modules["vsync"].__version__
    if (installed := _installed_version()) not in ("", running):
        raise ImportError(
            f"vsync {installed} was installed while this program was running {running}; "
            f"restart the program to use {module}",
            name=module,
        )


def _installed_version() -> str:
    """Empty if it cannot be read, as in a zip archive."""
    try:
        with open(os.path.join(os.path.dirname(os.path.dirname(__file__)), "__init__.py"), "rb") as file:
            return file.read().partition(b'\n__version__ = "')[2].partition(b'"')[0].decode()
    except OSError:
        return ""


if hasattr(os, "register_at_fork"):  # Windows cannot fork
    os.register_at_fork(before=_await_imports, after_in_child=_importing.clear)
