"""Programs that were written against a release run: its own tests, as far as they use public names alone."""

from __future__ import annotations

import ast
import importlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.released.cluster import first_release
from tests.released.surface import MODULES, OURS
from vsync.testing.local_cluster import free_ports

pytestmark = first_release


def imports(path: Path) -> Iterator[tuple[str, set[str]]]:
    """Modules of ours or of our tests that a file imports, and the names it takes from them."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found = [(alias.name, set()) for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            found = [(node.module, {alias.name for alias in node.names})]
        else:
            continue
        yield from ((module, names) for module, names in found if module.partition(".")[0] in (*OURS, "tests"))


def test_they_import_public_names_only(release: Path) -> None:
    """Or what ``conftest.py`` beside them makes of public names."""
    folder = release / "tests"
    made = set(re.findall(r"^stand_in\(\s*\"([\w.]+)", (folder / "conftest.py").read_text(), re.MULTILINE))
    files = list(folder.glob("test_*.py"))
    assert files
    for path in [*files, folder / "conftest.py"]:
        for module, names in imports(path):
            if module not in made:
                assert module in MODULES, f"{path.name} imports {module}"
                assert names <= set(importlib.import_module(module).__all__), f"{path.name}: {module}"
        assert ".session" not in path.read_text(), f"{path.name} looks into a client's session"


@pytest.mark.live
@pytest.mark.timeout(400)
@pytest.mark.long
@pytest.mark.timing  # the stored tests choose their own timers
def test_they_pass(release: Path, tmp_path: Path) -> None:
    """In a process and a folder of their own: the modules of today's tests have the same names.

    Today's tests do not repeat what these check.
    """
    folder = shutil.copytree(release / "tests", tmp_path / "programs")
    options = ["--import-mode=importlib", "--rootdir=.", "--timeout=100", "-c", os.devnull]
    options += ["--deselect=test_semaphore.py::test_names_that_cannot_be"]  # it expects 52 bytes to be refused
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, "."],
        cwd=folder,
        env=os.environ | {"FREE_PORTS": " ".join(map(str, free_ports(4)))},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=360,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    passed = re.search(r"(\d+) passed", done.stdout)
    assert passed, done.stdout
    assert int(passed[1]) > 100
