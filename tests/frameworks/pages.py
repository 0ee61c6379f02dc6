"""The programs and commands in the pages about frameworks, and what it takes to run them."""

import importlib.util
import os
import re
import shlex
import shutil
import signal
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen

import pytest

ROOT = Path(__file__).parents[2]
PATIENCE_S = 90


def needs(*modules, programs=()):
    """Skip the test if one of them is not installed."""
    for module in modules:
        if importlib.util.find_spec(module) is None:
            pytest.skip(f"{module} is not installed: pip install -e '.[frameworks]'")
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"the program {program} is not installed")


def lines(path):
    return Path(path).read_text().splitlines() if Path(path).exists() else []


def restart(cluster):
    """Restart the only daemon, and do not wait for it."""
    cluster.leave("a")
    cluster.restart("a")


#: Where the manual has the files and commands of a topic: the page, and the heading if it is only a section.
IN_MANUAL = {
    "gunicorn": ("frameworks", "gunicorn and uWSGI"),
    "fastapi": ("frameworks", "FastAPI"),
    "django": ("frameworks", "Django and PostgreSQL"),
    "celery": ("frameworks", "Celery and rq"),
    "workers": ("frameworks", "A scheduler, a leader and migrations"),
    "cron": ("run", "Periodic jobs"),
    "ctdb": ("ctdb", None),
    "embedding": ("embedding", None),
}


def sections(path):
    """Return the text below each heading of the second level, and the whole text under ``None``."""
    text = path.read_text()
    parts = re.split(r"(?m)^## (.*)$", text)
    return {None: text, **dict(zip(parts[1::2], parts[2::2], strict=True))}


class Page:
    """What the manual and ``programs.md`` have on a topic. Each key of ``changes`` is replaced by its value."""

    def __init__(self, name, changes=None):
        self.text = sections(Path(__file__).with_name("programs.md")).get(name, "")
        if name in IN_MANUAL:
            page, heading = IN_MANUAL[name]
            self.text += sections(ROOT / "docs" / f"{page}.md")[heading]
        assert self.text, name
        for old, new in (changes or {}).items():
            assert old in self.text
            self.text = self.text.replace(old, str(new))

    def write_files(self, folder="."):
        """Write each block that has the name of a file above it."""
        for name, text in re.findall(r"^`/?(\S+)`:\n\n```\w+\n(.*?)^```", self.text, re.DOTALL | re.MULTILINE):
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755 if text.startswith("#!") else 0o644)

    def command(self, program):
        (line,) = re.findall(rf"^```sh\n({program} .*)$", self.text, re.MULTILINE)
        return shlex.split(line)


class Programs:
    """Starts programs, each with a file ``log``. They and their children end even if the test is killed."""

    def __init__(self, folder):
        self._folder = folder
        self._started = []
        self._leader = Popen(["sh", "-c", "read line; kill -9 0"], stdin=PIPE, process_group=0)

    def start(self, *command):
        log, words = self._folder / f"program-{len(self._started)}.out", [str(word) for word in command]
        with log.open("ab") as out:
            process = Popen(words, stdin=DEVNULL, stdout=out, stderr=out, process_group=self._leader.pid)
        process.log = log
        self._started.append(process)
        return process

    def run(self, *command):
        """Return the output of a program that has to succeed."""
        process = self.start(*command)
        assert process.wait(PATIENCE_S) == 0
        return process.log.read_text()

    def close(self):
        """Kill their process group. pytest shows the output if the test has failed."""
        os.killpg(self._leader.pid, signal.SIGKILL)
        self._leader.communicate()
        for process in self._started:
            process.kill()
            process.wait()
            print("--", shlex.join(process.args)[-200:], *lines(process.log)[-30:], sep="\n")
