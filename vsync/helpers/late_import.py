"""Imports on first use, without mixing two releases in a program that ran during an upgrade."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from types import ModuleType

__all__ = ["check_release", "late_import"]


def late_import(module: str) -> ModuleType:
    """Return a module of this distribution. Raises what ``check_release`` raises."""
    check_release(module)
    return import_module(module)


def check_release(module: str) -> None:
    """Raise ``ImportError`` if the module is not loaded yet, and another release has been installed meanwhile."""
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
