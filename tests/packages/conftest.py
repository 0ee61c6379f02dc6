"""All packages are made from the sdist. So it is complete, and the checkout needs no history."""

import shutil

import pytest

from tests.packages.support import PIP, PLAIN, STEM, TOOLS, build_sdist, download_wheels, run


@pytest.fixture(scope="session")
def sdist(made_once):
    pytest.importorskip("hatchling", reason="hatchling is not installed: pip install -e '.[test]'")
    return made_once("dist", build_sdist)


@pytest.fixture(scope="module")
def source(sdist, tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    run("tar", "--no-same-owner", "-xf", sdist, cwd=folder)
    return folder / STEM


@pytest.fixture(scope="session")
def offline(made_once):
    """Variables with which pip finds what vsync declares, and nothing else. Only this asks the package index."""
    return made_once("wheels", download_wheels)


@pytest.fixture(scope="session")
def wheel(made_once, sdist, offline):
    def build(folder):
        run(*PIP, "wheel", "--no-deps", "--no-cache-dir", "-w", folder, sdist, env=PLAIN | offline)
        return folder / f"{STEM}-py3-none-any.whl"

    return made_once("wheel", build)


@pytest.fixture(scope="session")
def tool():
    """Returns the path of a program, or skips the test."""
    return lambda name: shutil.which(name, path=TOOLS) or pytest.skip(f"{name} is not installed; see .ci/run")
