"""The application in configs/examples/scheduler/, run as docs/embedding.md describes."""

import json
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import vsync
from tests.effort import effort
from tests.repo.pages import ROOT
from tests.timers import CALM_TABLE
from tests.waiting import until
from vsync.testing.local_cluster import free_ports, start_child

EXAMPLE = ROOT / "configs/examples/scheduler"
NAMES = "abc"


class Application:
    """The three programs. They append to one log."""

    def __init__(self, directory):
        self.log = directory / "log"
        self.processes = {}

    def launch(self, names, program):
        for name in names:
            self.processes[name] = start_child([sys.executable, program, name], self.log)

    def start(self, names, program):
        """Start programs, wait until they are ready, and return the generations that they report."""
        before = len(self.found("ready"))
        self.launch(names, program)
        until(lambda: len(self.found("ready")) == before + len(names), f"the start of {names}")
        return {generation for _, generation in self.found("ready")[before:]}

    def stop(self, names):
        for name in names:
            self.processes[name].terminate()
        assert [self.processes[name].wait(60) for name in names] == [0] * len(names)

    def kill(self, names):
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.processes[name].wait()

    def depose(self, name):
        """Break the terms of this program until another one leads and has added jobs."""
        while (terms := self.found("leading"))[-1][0] == name:
            command = [sys.executable, "-m", "dlm", "break", "-u", f"./{name}.sock", "scheduler/leader"]
            subprocess.run(command, check=True)
            until(lambda: self.found("leading") != terms, "the next term")
        self.wait_for_progress()

    def found(self, verb):
        """Return the node and the last word of each line with this verb."""
        text = self.log.read_text()
        assert "Traceback" not in text
        assert "diverged" not in text
        return re.findall(rf"^(\w): {verb} (?:.* )?(\S+)\n", text, re.MULTILINE)

    def jobs(self, verb, node=None):
        return [int(job.removeprefix("job-")) for name, job in self.found(verb) if node in (None, name)]

    def wait_for_progress(self):
        newest = max(self.jobs("added"), default=0)
        until(lambda: max(self.jobs("finished"), default=0) > newest, "a new job that is finished")


@pytest.fixture
def application(monkeypatch):
    with tempfile.TemporaryDirectory(prefix="vsync-") as short_path:
        directory = Path(short_path)
        for program in EXAMPLE.glob("*.py"):
            shutil.copy(program, directory)
        ports = iter(free_ports(3))
        config = re.sub(r':\d+"', lambda _: f':{next(ports)}"', (EXAMPLE / "cluster.toml").read_text())
        (directory / "cluster.toml").write_text(config + CALM_TABLE)
        monkeypatch.chdir(directory)
        subprocess.run([sys.executable, "-m", "vsync", "keygen", "-o", "cluster.key"], check=True)
        application = Application(directory)
        application.log.touch()
        yield application
        application.kill(application.processes)
        print(application.log.read_text())


@pytest.mark.live
@pytest.mark.long
def test_a_crash_and_a_rolling_deploy(application):
    (generation,) = application.start(NAMES, "scheduler.py")
    application.wait_for_progress()

    leader, term = application.found("leading")[-1]
    application.kill(leader)
    # The killed program may have finished its last job without logging that.
    maybe_unlogged = set(application.jobs("started", leader)[-1:])
    until(lambda: int(application.found("leading")[-1][1]) > int(term), "the next leader")
    application.wait_for_progress()
    assert application.start(leader, "scheduler.py") == {generation}

    for name in NAMES:
        assert not application.found("pruned")
        application.stop(name)
        assert application.start(name, "scheduler_v2.py") == {generation}
        application.wait_for_progress()
        if name == "b":
            application.depose("c")  # so that a leader tries the new write while version 1 is running
    until(lambda: application.found("pruned"), "the new kind of write")

    expected = set(range(1, max(application.jobs("added")) + 1)) - maybe_unlogged
    until(lambda: expected <= set(application.jobs("finished")), "all jobs")
    application.stop("ab")
    application.stop("c")
    for jobs in (application.jobs("added"), application.jobs("finished")):
        assert len(jobs) == len(set(jobs))


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timeout(400)
def test_redeploying_all_programs_simultaneously_loses_no_confirmed_write(application):
    """They are killed and stopped gracefully in turn."""
    generations = application.start(NAMES, "scheduler.py")
    for number in range(effort(2, 20)):
        application.wait_for_progress()
        (application.stop if number % 2 else application.kill)(NAMES)
        generations |= application.start(NAMES, "scheduler.py")
    application.wait_for_progress()
    added, finished = application.jobs("added"), application.jobs("finished")
    jobs = stored_jobs()
    application.stop(NAMES)

    assert len(generations) == 1
    assert "may be missing" not in application.log.read_text()
    assert (len(added), len(finished)) == (len(set(added)), len(set(finished)))
    assert set(added) <= jobs.keys()
    assert all(jobs[number] for number in finished)
    print(len(added), "jobs were added, and", len(finished), "finished")


def new_board():
    return runpy.run_path(str(EXAMPLE / "scheduler.py"))["Board"]()


def stored_jobs():
    """Return whether each job on the board is done, as a new member sees it."""
    board = new_board()
    with (
        vsync.connect("./a.sock") as client,
        vsync.Replica(client, "board", apply=board.apply, save=board.save, load=board.load, version=1) as replica,
    ):
        replica.sync(60)
    return {int(job.removeprefix("job-")): fields["done"] for job, fields in board.jobs.items()}


def test_the_board_refuses_writes_with_an_outdated_fencing_token():
    board = new_board()

    def write(*words):
        return board.apply(json.dumps(words).encode())

    assert [write("add", 2), write("add", 1)] == ["job-1", None]
    assert [write("start", "job-1", fence) for fence in (5, 6, 5)] == [True, True, False]
    assert [write("finish", "job-1", fence) for fence in (5, 6)] == [False, True]
    assert not write("start", "job-1", 7)
