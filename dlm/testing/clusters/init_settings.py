"""Adds the settings of ``vsync init`` to the configuration of a test cluster."""

from __future__ import annotations

import contextlib
import re
import tomllib

from vsync.settings import INIT_SETTINGS


def with_init_settings(config: str) -> str:
    """Return the TOML with those settings of ``vsync init`` that it does not have itself."""
    config = _with_default(config, "timing", "keep_ms", str(INIT_SETTINGS.timing.keep // 1000))
    return _with_default(config, "locks", "answer", f'"{INIT_SETTINGS.answer}"')


def _with_default(config: str, table: str, key: str, value: str) -> str:
    with contextlib.suppress(tomllib.TOMLDecodeError, KeyError, TypeError):  # errors are reported when it is loaded
        if key in tomllib.loads(config)[table]:
            return config
    line = f"{key} = {value}"
    merged, found = re.subn(rf"""(?m)^\s*\[\s*["']?{table}["']?\s*\].*""", rf"\g<0>\n{line}", config, count=1)
    return merged if found else f"{config}\n[{table}]\n{line}"
