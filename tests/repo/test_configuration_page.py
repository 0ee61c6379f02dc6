"""docs/reference/settings.md has exactly the keys that the program knows, with their defaults."""

import re
import tomllib
from dataclasses import asdict
from pathlib import Path

from vsync.config.file import DaemonConfig, load
from vsync.config.plugins import load_services
from vsync.config.table import Section
from vsync.transport.cluster_key import create_key_file
from vsync.types.views import QuorumConfig, Timing

PAGE = Path(__file__).parents[2] / "docs/reference/settings.md"
#: A table of each kind, so that the program asks for all of its keys.
CONFIG = """
cluster.name = "keys"
cluster.key = "cluster.key"
node.name = "a"
group.NAME.owner = 0
dlm.lockspace.NAME = {}
dlm.fencing.NODE.agent = "true"
nodes = [
  { id = 1, name = "a", address = "127.0.0.1:7410" },
  { id = 2, name = "NODE", addresses = ["127.0.0.1:7411"] },
]
"""


def documented() -> dict[str, dict[str, str]]:
    """By section: each key and its default."""
    sections = re.split(r"^## `\[+(.+?)\]+`$", PAGE.read_text(), flags=re.MULTILINE)[1:]
    return {
        name: dict(re.findall(r"^- `(\w+)` \((.+?)\): ", text, re.MULTILINE))
        for name, text in zip(sections[::2], sections[1::2], strict=True)
    }


def test_every_key_stands_in_the_page_and_no_other(monkeypatch, tmp_path):
    known = {}
    end = Section.end

    def note(section):
        known.setdefault(re.sub(r"\[\d+\]$", "", section.path), set()).update(section.known)
        end(section)

    monkeypatch.setattr(Section, "end", note)
    file = tmp_path / "vsyncd.toml"
    file.write_text(CONFIG)
    create_key_file(tmp_path / "cluster.key")
    load_services(load(file).cluster)
    tables = {"", "dlm", "dlm.fencing.NODE.options"}  # these hold tables, or what an agent wants
    assert {name: set(keys) for name, keys in documented().items()} == {
        name: keys for name, keys in known.items() if name not in tables
    }


def test_defaults():
    page = documented()
    defaults = {
        "quorum": asdict(QuorumConfig()),
        "timing": {f"{name}_ms": us // 1000 for name, us in asdict(Timing()).items()},
        "daemon": {name: value for name, value in asdict(DaemonConfig()).items() if value is not None},
    }
    for section, values in defaults.items():
        for key, value in values.items():
            text = page[section][key].strip("`")
            assert tomllib.loads(f"x = {text}")["x"] == (str(value) if isinstance(value, Path) else value), key


def test_defaults_that_no_dataclass_has(monkeypatch, tmp_path):
    page, get, compared = documented(), Section._get, set()

    def compare(section, key, kind, wanted, default):
        name = re.sub(r"\[\d+\]$", "", section.path)
        if default is not None and (stated := re.fullmatch(r"`([^`]*)`", page.get(name, {}).get(key, ""))):
            assert tomllib.loads(f"x = {stated[1]}")["x"] == default, f"{name}.{key}"
            compared.add(key)
        return get(section, key, kind, wanted, default)

    monkeypatch.setattr(Section, "_get", compare)
    file = tmp_path / "vsyncd.toml"
    file.write_text(CONFIG)
    create_key_file(tmp_path / "cluster.key")
    load_services(load(file).cluster)
    assert compared >= {"engine", "transport", "votes", "keys", "timeout_ms", "answer", "lock_delay_ms", "retries"}
