"""``vsync`` learns about locks through ``vsync.monitoring.extension``, and not by asking their service itself."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from dlm.node.requests.verbs import VERBS

ROOT = Path(__file__).parents[2]
#: What each of these files may name. A sentence for people that mentions ``dlm`` does not count.
EXCEPTIONS = {
    # vsync status and the probes read a few keys of the status, and must not wait for ``import dlm``.
    "vsync/types/status/node.py": {"dlm"},
    "vsync/cli/render.py": {"dlm"},
    "vsync/client/readiness.py": {"dlm"},
    # The last node may skip the wait for its locks only if it is drained and has none.
    "vsync/cluster/setup/leave.py": {"dlm", "drain"},
    # The name of a program.
    "vsync/helpers/first_process.py": {"dlm"},
}
OWN_SERVICES = {"node", "nodes", "group", "states"}  #: they have verbs with the same names


def named(source: str) -> set[str]:
    """Return the name of the lock service, and those of its verbs that are sent to no service of vsync."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Constant("dlm") | ast.Name("dlm"):
                found.add("dlm")
            case ast.Call(ast.Attribute(attr="call" | "start"), [service, ast.Constant(str(verb)), *_]):
                if verb in VERBS and getattr(service, "value", None) not in OWN_SERVICES:
                    found.add(verb)
    return found


def test_vsync_names_neither_the_lock_service_nor_its_verbs():
    found = {str(path.relative_to(ROOT)): named(path.read_text()) for path in (ROOT / "vsync").rglob("*.py")}
    assert {path: names for path, names in found.items() if names} == EXCEPTIONS


def test_a_name_and_a_verb_are_seen():
    assert named('status["dlm"]; channel.call(service, "why", {})') == {"dlm", "why"}
    assert not named('channel.call("states", "ls", {}); say("dlm ls lists all locks")')


@pytest.mark.parametrize(
    ("program", "needless"),
    [
        ("import vsync.daemon, dlm.plugin, dlm.node.service", ("dlm.monitoring", "vsync.monitoring.extension")),
        ("import vsync.cli.status, vsync.cli.check, vsync.cli.drain, vsync.cli.metrics, vsync.cli.web", ("dlm",)),
        ("from vsync.monitoring.extension import load_extension; load_extension()", ("dlm.node", "dlm.table")),
    ],
    ids=["daemon", "commands", "extension"],
)
def test_no_side_imports_what_only_the_other_needs(program, needless):
    loaded = subprocess.check_output(
        [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"], text=True
    )
    assert not set(needless) & set(loaded.split())
