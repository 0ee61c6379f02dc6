"""Wheel, sdist and a git URL, each as a user installs it."""

import re
import shutil
import sys

import pytest

import dlm
from tests.frameworks.pages import ROOT
from tests.packages.support import (
    COMPOSE_FILE,
    CONTAINERFILE,
    DEBIAN_VERSION,
    MANIFEST,
    PACKAGES,
    PIP,
    PLAIN,
    VERSION,
    attempt,
    check_installation,
    import_every_module,
    run,
    run_demo,
    run_init_and_join,
)


def installed(what, venv, offline):
    """Return the program ``vsync`` of a new virtual environment without pip."""
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    run(*PIP, "--python", venv / "bin/python", "install", "--no-compile", what, env=PLAIN | offline)
    check_installation(venv)
    import_every_module(venv / "bin/python")
    return venv / "bin/vsync"


def test_all_packages_have_one_version():
    assert dlm.__version__ == VERSION
    assert (ROOT / "configs/debian/changelog").read_text().startswith(f"vsync ({DEBIAN_VERSION})")
    pages = ROOT / "docs/packages.md", ROOT / "docs/getting-started.md"
    for path in (*MANIFEST.parent.glob("*.yaml"), COMPOSE_FILE, ROOT / CONTAINERFILE, *pages):
        named = re.findall(r"vsync((?:_dlm)?[-:_]\d+\.\d+\.\d+(?:[.~]dev\d+)?)", path.read_text())
        assert named, path
        assert set(named) <= {f"_dlm-{VERSION}", f":{VERSION}", f"_{DEBIAN_VERSION}"}, path


def test_the_containerfile_copies_each_package():
    assert set(re.findall(r"(?m)^COPY (\w+) \1$", (ROOT / CONTAINERFILE).read_text())) == set(PACKAGES)


@pytest.mark.timing
@pytest.mark.live
def test_the_wheel_alone_runs_the_demo(wheel, offline, tmp_path):
    program = installed(wheel, tmp_path / "venv", offline)
    run_demo(program)
    run_init_and_join(program)
    run(program, "install", "--root", tmp_path / "root")  # this imports every command
    assert "prometheus_client" in attempt(program, "metrics", "--url", tmp_path / "socket").stderr


@pytest.mark.timing
@pytest.mark.live
def test_a_git_url_runs_the_demo(source, offline, tool, tmp_path):
    repository = shutil.copytree(source, tmp_path / "repository", ignore=shutil.ignore_patterns("PKG-INFO"))
    for words in ("init -q", "add .", "-c user.name=test -c user.email=test@example.org commit -qm all"):
        run(tool("git"), *words.split(), cwd=repository)
    program = installed(f"vsync-dlm[metrics] @ git+file://localhost{repository}", tmp_path / "venv", offline)
    shutil.rmtree(repository)
    run(program.with_name("python"), "-c", "import vsync.monitoring.metrics.exporter")
    run_demo(program)
    run_init_and_join(program)


@pytest.mark.live
def test_the_sdist_is_the_same_with_keys_and_notes_in_the_tree(sdist, source, tmp_path):
    tree = shutil.copytree(source, tmp_path / "tree", ignore=shutil.ignore_patterns("PKG-INFO"))
    for name in ("cluster.key", "configs/cluster.key", "configs/kubernetes/cluster.key", "notes.md"):
        (tree / name).write_text("private")
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", cwd=tree)
    assert run("tar", "-tf", tree / "dist" / sdist.name) == run("tar", "-tf", sdist)
