"""``[remote]``: the port for programs on other hosts (docs/remote-clients.md)."""

from __future__ import annotations

import os
from typing import Any

from vsync.config.table import Section
from vsync.helpers.pasted_keys import PASTED_KEY, is_pasted_key
from vsync.helpers.url import host_and_port, host_text


def read_remote(table: Section, default: str = "") -> dict[str, Any]:
    """Return the checked table; nothing if ``listen`` or its ``default`` is empty. Raises ``ConfigError``."""
    listen = table.text("listen", default=default)
    options = {"keys": key_list_path(table), "timeout_ms": table.integer("timeout_ms", 1, 3_600_000, 4000)}
    table.end()
    try:
        return {"listen": host_text(*host_and_port(listen)), **options} if listen else {}
    except ValueError as e:
        table.fail("listen", f"{e}; write an address like 0.0.0.0:7412")


def key_list_path(table: Section) -> str:
    """Return the absolute path of the key list. Raises ``ConfigError``."""
    text = table.text("keys", default="clients.keys")
    if "\0" in text:
        table.fail("keys", "contains the character U+0000, which is not allowed in a path; remove it")
    if is_pasted_key(text):
        table.fail("keys", PASTED_KEY)
    return os.path.abspath(os.path.join(os.path.dirname(table.file), os.path.expanduser(text)))
