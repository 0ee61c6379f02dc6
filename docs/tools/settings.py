"""The page of settings. ``settings.toml`` has the meanings."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from dlm.node.failures.fence_agent_config import SECOND, Agent
from vsync.config.file import DaemonConfig
from vsync.types.views import QuorumConfig, Timing


def defaults() -> dict[str, dict[str, object]]:
    """Return, by section, the defaults that the program has in dataclasses."""
    agent = Agent("")
    return {
        "[quorum]": asdict(QuorumConfig()),
        "[timing]": {f"{name}_ms": us // 1000 for name, us in asdict(Timing()).items()},
        "[daemon]": asdict(DaemonConfig()),
        "[dlm.fencing.NODE]": {
            "action": agent.action,
            "timeout_s": agent.timeout // SECOND,
            "retries": agent.retries,
            "delay_s": agent.delay // SECOND,
        },
    }


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Settings"
    yield "These are the settings of the [configuration file](../configuration.md). Defaults are in parentheses."
    for section, keys in tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8")).items():
        yield f"## `{section}`"
        yield keys.pop("_about", "")
        lines = []
        for key, entry in keys.items():
            default, meaning = entry if isinstance(entry, list) else (_toml(defaults()[section][key]), entry)
            lines.append(f"- `{key}` ({default}): {meaning}.")
        yield "\n".join(lines)


def _toml(value: object) -> str:
    return f"`{json.dumps(value, default=str)}`"
