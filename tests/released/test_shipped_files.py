"""Users apply our configuration files again during an upgrade, while daemons of the last release still restart.

Those daemons must accept the new file, and the upgraded cluster must have the settings of the previous file.
"""

import json
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.released.cluster import FIFTH, LAST, LIMIT_S, RELEASES, SIXTH, for_releases
from tests.released.shared_settings import shared_settings

ROOT = Path(__file__).parents[2]
CONFIG_MAP = re.compile(r"(?m)^( +)\S+\.toml: \|\n((?:\1 .*\n|\n)+)")
READ = Path(__file__).with_name("shared_settings.py")


def configurations(*directories):
    """Return the text of each configuration, by the name of the file that is or contains it."""
    found = {}
    for path in (path for directory in directories for path in directory.rglob("*.*")):
        if path.suffix == ".toml":
            texts = [path.read_text()]
        elif path.suffix in (".yaml", ".yml"):
            texts = [textwrap.dedent(block) for _, block in CONFIG_MAP.findall(path.read_text())]
        else:
            continue
        for text in texts:
            assert path.name not in found
            found[path.name] = text
    return found


def with_node_list(text):
    """The manifest leaves its nodes and keys to ``vsync up``. Here it gets those of the last static manifest."""
    if "[[nodes]]" in text:
        return text
    static = configurations(FIFTH / "shipped")["vsync.yaml"]
    return text.replace("[cluster]\n", '[cluster]\nkey = "cluster.key"\n') + static[static.index("[[nodes]]") :]


def with_key(text):
    """An example of several nodes on the loopback had its key in a comment."""
    return text.replace('# key = "cluster.key"', 'key = "cluster.key"')


CURRENT = configurations(ROOT / "configs", ROOT / "vsync/cluster/install/files")
RELEASED = configurations(LAST / "shipped")
for files in (CURRENT, RELEASED):
    files["vsync.yaml"] = with_node_list(files["vsync.yaml"])


@pytest.fixture
def read(tmp_path):
    """A function that returns what a package reads in a configuration, as far as the whole cluster shares it."""
    for name in ("cluster.key", "clients.keys"):
        (tmp_path / name).write_bytes((SIXTH / name).read_bytes())
        (tmp_path / name).chmod(0o600)

    def read(package, text):
        (tmp_path / "vsyncd.toml").write_text(text.replace("/etc/vsync-keys/", ""))
        if package.modules is None:
            return json.loads(shared_settings(str(tmp_path / "vsyncd.toml")))
        command = [sys.executable, "-P", READ, tmp_path / "vsyncd.toml"]
        done = subprocess.run(command, env=package.env, capture_output=True, text=True, timeout=LIMIT_S)
        if done.returncode:
            raise ValueError(done.stderr)
        return json.loads(done.stdout)

    return read


def test_the_files_are_found():
    assert {"vsync.yaml", "vsyncd.toml", "three-hosts.toml"} <= set(RELEASED) <= set(CURRENT)


@pytest.mark.parametrize("name", sorted(CURRENT))
def test_the_last_release_reads_the_file_and_no_setting_changes(name, read, old, today):
    during = read(old, CURRENT[name])
    is_changed = RELEASED.get(name, CURRENT[name]) != CURRENT[name]
    before = read(old, RELEASED[name]) if is_changed else during
    after = read(today, CURRENT[name])
    assert during == before
    assert after.items() >= before.items()
    if name in RELEASED:
        assert after == read(today, RELEASED[name])


@for_releases(*RELEASES[3:-1])
def test_the_files_of_earlier_releases_are_read(release, read, today):
    files = configurations(release / "shipped")
    assert len(files) == 6
    for name, text in files.items():
        assert read(today, with_node_list(text) if name == "vsync.yaml" else with_key(text))["nodes"]


def test_a_new_table_and_a_changed_setting_are_noticed(read, old):
    manifest = CURRENT["vsync.yaml"]
    with pytest.raises(ValueError, match="novelty"):
        read(old, f"{manifest}\n[novelty]\nsize = 1\n")
    assert read(old, f"{manifest}\n[timing]\nlease_ms = 3000\n") != read(old, manifest)
