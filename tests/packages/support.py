"""What the tests of all packages share."""

import contextlib
import json
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT
from vsync import __version__
from vsync.testing.local_cluster import free_ports

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
VERSION = __version__
STEM = f"vsync_dlm-{VERSION}"  #: the names of the wheel, the sdist and its directory begin with this
DEBIAN_VERSION = VERSION.replace(".dev", "~dev")  #: only with a tilde does it sort before the release
PACKAGES = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
PIP = (sys.executable, "-m", "pip", "-q")
CONTAINERFILE = "configs/container/Containerfile"
MANIFEST = ROOT / "configs/kubernetes/vsync.yaml"
COMPOSE_FILE = ROOT / "configs/compose/compose.yaml"
PLAYBOOK = ROOT / "configs/ansible/vsync.yml"
#: Nothing in it leads to this checkout, or to the settings of its user.
PLAIN = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}
#: ``.ci/run`` puts Compose there.
TOOLS = os.pathsep.join([f"{sys.prefix}/bin", f"{sys.prefix}/compose/bin", os.environ["PATH"]])
#: Only the libraries of optional extras may be missing.
IMPORT_EVERY_MODULE = """
import importlib, importlib.util, pathlib, sys

for package in sys.argv[1:]:
    top = pathlib.Path(importlib.util.find_spec(package).origin).parent
    for path in sorted(top.rglob("*.py")):
        name = ".".join(path.relative_to(top.parent).with_suffix("").parts).removesuffix(".__init__")
        try:
            if path.name != "__main__.py":
                print(importlib.import_module(name).__name__)
        except ModuleNotFoundError as error:
            extras = {"pytest_dlm": "pytest", "dlm.tooz_driver": "tooz",
                      "vsync.monitoring.metrics": "prometheus_client"}
            if not any(name.startswith(package) and error.name == extra for package, extra in extras.items()):
                raise
"""


def attempt(*command, env=PLAIN, cwd="/", text=""):
    words = list(map(str, command))
    return subprocess.run(words, env=env, cwd=cwd, input=text, capture_output=True, text=True, timeout=600)


def run(*command, **options):
    """Return the output of a command that must succeed."""
    done = attempt(*command, **options)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout


def build_sdist(folder):
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", folder, cwd=ROOT, env=os.environ)
    return folder / f"{STEM}.tar.gz"


def download_wheels(folder):
    project = PROJECT["project"]
    wanted = (
        PROJECT["build-system"]["requires"] + project["dependencies"] + project["optional-dependencies"]["metrics"]
    )
    done = attempt(sys.executable, "-m", "pip", "wheel", "-q", "-w", folder, *wanted, env=os.environ)
    if done.returncode:
        pytest.skip(f"pip cannot get the dependencies: {done.stderr[-300:]}")
    return {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(folder), "PIP_CONFIG_FILE": os.devnull}


def check_installation(venv):
    """Assert that a virtual environment has this release, completely and with nothing of another one."""
    for program in ("vsync", "vsyncd", "dlm"):
        assert run(venv / "bin" / program, "--version").split()[-1] == VERSION
    (library,) = venv.glob("lib/*/site-packages")
    for package in PACKAGES:
        assert files_below(library / package) == files_below(ROOT / package)
    assert files_below(venv / "share/vsync/monitoring") == files_below(ROOT / "configs/monitoring")
    assert [path.name for path in library.glob("vsync*.dist-info")] == [f"{STEM}.dist-info"]
    assert (library / f"{STEM}.dist-info/licenses/LICENSE").exists()


def commands_of(page, heading):
    """Return the first shell block below a heading of the documentation."""
    return re.search(rf"(?ms)^#+ {heading}$.*?^```sh\n(.*?)^```", (ROOT / "docs" / page).read_text())[1]


def files_below(folder):
    """Without those that Python and editors leave."""
    files = (path for path in folder.rglob("[!.]*[!~]") if path.is_file() and "__pycache__" not in path.parts)
    return {path.relative_to(folder) for path in files}


def run_demo(vsync, env=PLAIN):
    assert "never two holders" in run(vsync, "demo", env=env)


def import_every_module(python, env=PLAIN):
    imported = run(python, "-c", IMPORT_EVERY_MODULE, *PACKAGES, env=env).split()
    assert {"vsync.cluster.management.certificates", "dlm.cli.run.child_job"} <= set(imported)


def run_init_and_join(vsync, env=PLAIN):
    """Make a cluster of two nodes, rotate its key, and take a lock as a remote client."""
    port, hosts = free_ports(1)[0], {"a": "127.0.39.1", "b": "127.0.39.2"}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as daemons:

        def set_up(name, *words):
            daemons.callback(stop_daemon, Path(directory, name))
            options = "--dir", name, "--name", name, "--address", f"{hosts[name]}:{port}"
            return run(vsync, *words, *options, env=env, cwd=directory)

        invitation = set_up("a", "init", "--timers", "calm").split()[-1]
        url = json.loads(set_up("b", "join", invitation, "--json"))["url"]
        run(vsync, "keys", "rotate", "--url", url, env=env)
        run(vsync, "clients", "add", "web", "--user=12345", "--url", url, env=env, cwd=directory)
        remote = f"vsync://{hosts['a']}:{port + 2}?key={directory}/web.key"
        assert run(vsync.with_name("dlm"), "run", "--url", remote, "job", "--", "echo", "held", env=env) == "held\n"


def stop_daemon(directory):
    """Kill the daemon that ``init`` or ``join`` has started in this directory, and wait until it has exited."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, ValueError):
        pid = int((directory / "state/lock").read_text())
        with open(os.pidfd_open(pid), "rb") as process:
            signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)
            assert select.select([process], [], [], 60)[0]
