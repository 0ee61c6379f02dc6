"""All packages are made from the sdist. So it is complete, and the checkout needs no history."""

import os
import shutil
import sys
from dataclasses import replace

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.image import build
from tests.packages.support import PROJECT, TOOLS, VERSION, attempt, run
from vsync.testing.network_namespaces import missing


@pytest.fixture(scope="session")
def sdist(made_once):
    pytest.importorskip("hatchling", reason="hatchling is not installed: pip install -e '.[test]'")
    return made_once("dist", build_sdist)


def build_sdist(folder):
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", folder, cwd=ROOT, env=os.environ)
    return folder / f"vsync-{VERSION}.tar.gz"


@pytest.fixture(scope="module")
def source(sdist, tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    run("tar", "--no-same-owner", "-xf", sdist, cwd=folder)
    return folder / f"vsync-{VERSION}"


@pytest.fixture(scope="session")
def offline(made_once):
    """Variables with which pip finds what vsync declares, and nothing else. Only this asks the package index."""
    return made_once("wheels", download_wheels)


def download_wheels(folder):
    project = PROJECT["project"]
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


@pytest.fixture(scope="module")
def image(made_once, tool, source, offline, tmp_path_factory):
    """Each module gets its own directories, because containers add their mount points to them."""
    buildah, *_ = map(tool, ("buildah", "bwrap", "dnsmasq", "pgrep"))  # the others run its containers
    if why := missing():
        pytest.skip(why)
    umask = os.umask(0o022)
    try:
        built = made_once("image", lambda folder: build(buildah, source, folder, offline))
    finally:
        os.umask(umask)
    root = tmp_path_factory.mktemp("image") / "root"
    run("cp", "--archive", "--link", built.root, root)
    return replace(built, root=root)
