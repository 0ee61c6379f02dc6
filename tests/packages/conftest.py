"""All packages are made from the sdist. So it is complete, and the checkout needs no history."""

import os
import shutil
import sys

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.support import PROJECT, TOOLS, VERSION, attempt, run


@pytest.fixture(scope="session")
def sdist(tmp_path_factory):
    pytest.importorskip("hatchling", reason="hatchling is not installed: pip install -e '.[test]'")
    folder = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", folder, cwd=ROOT, env=os.environ)
    return folder / f"vsync-{VERSION}.tar.gz"


@pytest.fixture(scope="module")
def source(sdist, tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    run("tar", "--no-same-owner", "-xf", sdist, cwd=folder)
    return folder / f"vsync-{VERSION}"


@pytest.fixture(scope="session")
def offline(tmp_path_factory):
    """Variables with which pip finds what vsync declares, and nothing else. Only this asks the package index."""
    folder, project = tmp_path_factory.mktemp("wheels"), PROJECT["project"]
    wanted = (
        PROJECT["build-system"]["requires"] + project["dependencies"] + project["optional-dependencies"]["metrics"]
    )
    done = attempt(sys.executable, "-m", "pip", "wheel", "-q", "-w", folder, *wanted, env=os.environ)
    if done.returncode:
        pytest.skip(f"pip cannot get the dependencies: {done.stderr[-300:]}")
    return {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(folder), "PIP_CONFIG_FILE": os.devnull}


@pytest.fixture(scope="session")
def tool():
    """Returns the path of a program, or skips the test."""
    return lambda name: shutil.which(name, path=TOOLS) or pytest.skip(f"{name} is not installed; see .ci/run")
