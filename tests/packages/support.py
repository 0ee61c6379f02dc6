"""What the tests of all packages share."""

import contextlib
import os
import re
import subprocess
import sys
import tomllib

from tests.frameworks.pages import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
VERSION = PROJECT["project"]["version"]
PACKAGES = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
CONTAINERFILE = "configs/container/Containerfile"
MANIFEST = ROOT / "configs/kubernetes/vsync.yaml"
#: Nothing in it leads to this checkout, or to the settings of its user.
PLAIN = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}
#: ``.ci/run`` puts the programs of Kubernetes there.
TOOLS = os.pathsep.join([f"{sys.prefix}/bin", f"{sys.prefix}/kubernetes/bin", os.environ["PATH"]])


def attempt(*command, env=PLAIN, cwd="/", text=""):
    words = list(map(str, command))
    return subprocess.run(words, env=env, cwd=cwd, input=text, capture_output=True, text=True, timeout=600)


def run(*command, **options):
    """Return the output of a command that must succeed."""
    done = attempt(*command, **options)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout


@contextlib.contextmanager
def running(log, *command, env=PLAIN, cwd="/"):
    """A program in the background. The report of a failed test has the end of its log."""
    with log.open("w") as file:
        process = subprocess.Popen(command, env=env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        print(f"--- {log.name}\n{log.read_text()[-3000:]}")


def commands_of(page, heading):
    """Return the first shell block below a heading of the documentation."""
    return re.search(rf"(?ms)^## {heading}$.*?^```sh\n(.*?)^```", (ROOT / "docs" / page).read_text())[1]


def files_below(folder):
    """Without those that Python and editors leave."""
    files = (path for path in folder.rglob("[!.]*[!~]") if path.is_file() and "__pycache__" not in path.parts)
    return {path.relative_to(folder) for path in files}


def run_demo(vsync, env=PLAIN):
    assert "never two holders" in run(vsync, "demo", env=env)
