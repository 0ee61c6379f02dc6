"""Programs and daemons are stopped and killed under write load: the state continues with every confirmed write."""

import contextlib
import json
import re
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import pytest

from tests.lab.ring.remote_access import RemoteAccess
from tests.repo.pages import ROOT
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent, free_ports
from vsync.transport.cluster_key import create_key_file

PROGRAM = Path(__file__).with_name("counting_program.py")
STATES = ("dict", "tally")

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(300)]


class Programs:
    """Copies of ``counting_program.py``, by their keys. They alternate between threads and asyncio."""

    def __init__(self, directory):
        self.directory, self.targets, self.processes = directory, {}, {}
        self._confirmed = defaultdict(dict)  #: by state and key, as of the programs that have exited
        self._generations = {}

    def start(self, *keys):
        for key in keys or self.targets:
            kind = ("threads", "asyncio")[list(self.targets).index(key) % 2]
            with open(self.directory / f"{key}.out", "wb") as out, open(self.directory / "log", "ab") as log:
                self.processes[key] = subprocess.Popen(
                    [sys.executable, "-P", PROGRAM, kind, self.targets[key], key],
                    cwd=self.directory, stdout=out, stderr=log, preexec_fn=die_with_parent(),
                )  # fmt: skip

    def events(self, key, kind):
        lines = (self.directory / f"{key}.out").read_text().split("\n")[:-1]
        events = [json.loads(line) for line in lines]
        assert not [event for event in events if event[0] == "lost"], key
        return {state: details for what, state, *details in events if what == kind}

    def verify(self):
        """Wait until all running programs write. Each must have begun with all earlier writes."""
        for key, process in self.processes.items():
            until(lambda: process.poll() is not None or len(self.events(key, "confirmed")) == len(STATES), key)  # noqa: B023
            assert process.poll() is None
            for state, (generation, counts) in self.events(key, "ready").items():
                assert self._generations.setdefault(state, generation) == generation
                for writer, count in self._confirmed[state].items():
                    assert counts.get(writer, 0) >= count, f"{key} lacks writes of {writer} in {state}"

    def stop(self, *keys, number=signal.SIGTERM):
        keys = keys or list(self.processes)
        for key in keys:
            self.processes[key].send_signal(number)
        for key in keys:
            assert self.processes.pop(key).wait(90) == -number
            for state, (count,) in self.events(key, "confirmed").items():
                self._confirmed[state][key] = count


@pytest.fixture
def programs():
    with tempfile.TemporaryDirectory(prefix="vsync-") as short_path:
        programs = Programs(Path(short_path))
        yield programs
        for process in programs.processes.values():
            process.kill()
            process.wait()
        print((programs.directory / "log").read_text())


@pytest.fixture
def cluster():
    with contextlib.closing(LiveCluster()) as daemons:
        yield daemons


def stop_daemons(cluster, number):
    for node in cluster.nodes:
        node.process.send_signal(number)
    expected = -number if number == signal.SIGKILL else 0
    assert [node.process.wait(90) for node in cluster.nodes] == [expected] * len(cluster.nodes)


@pytest.mark.timing
def test_programs_with_embedded_nodes_stop_simultaneously_and_in_turn(programs):
    ports = iter(free_ports(3))
    example = (ROOT / "configs/examples/scheduler/cluster.toml").read_text()
    (programs.directory / "cluster.toml").write_text(re.sub(r':\d+"', lambda _: f':{next(ports)}"', example))
    create_key_file(programs.directory / "cluster.key")
    programs.targets = {name: f"{name}@cluster.toml" for name in "abc"}
    programs.start()
    programs.verify()
    programs.stop()
    programs.start()
    programs.verify()
    for key in "bac":  # the last one has no quorum
        programs.stop(key)
    programs.start("b", "c")
    programs.verify()
    programs.start("a")
    programs.verify()


@pytest.mark.parametrize("are_remote", [False, True], ids=["local", "remote"])
def test_sigterm_and_sigkill_of_the_programs_and_of_all_daemons_lose_nothing(programs, cluster, are_remote):
    remote = RemoteAccess(cluster) if are_remote else None
    cluster.start()
    for names in "abc", "bca", "cab":
        programs.targets[names[0]] = remote.url(*names) if are_remote else cluster[names[0]].url
    programs.start()
    programs.verify()

    for key in "abc":
        programs.stop(key)
    programs.start("a")  # the others have written since it stopped
    programs.verify()
    programs.start("b", "c")
    programs.verify()

    for number in signal.SIGTERM, signal.SIGKILL:
        stop_daemons(cluster, number)
        programs.stop(number=number)
        cluster.start()
        programs.start()
        programs.verify()


def test_a_single_program_on_a_single_node(programs):
    with LiveCluster(1) as cluster:
        programs.targets = {"only": cluster["a"].url}
        programs.start()
        for daemon_goes_first in False, True:
            programs.verify()
            if not daemon_goes_first:
                programs.stop()
            assert cluster.leave("a") == 0
            programs.stop()
            cluster.start()
            programs.start()
        programs.verify()
