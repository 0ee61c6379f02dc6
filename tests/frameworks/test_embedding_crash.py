"""The service of docs/embedding.md, exactly as printed, on three hosts that all stop or crash."""

import ast
import re
import signal
import sys

import pytest

from tests.frameworks.pages import PATIENCE_S, Page
from tests.machines.rig import MARKS, Rig
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, *MARKS]


class Instance:
    def __init__(self, machine):
        self._machine, self._log, self._process = machine, machine.disk / "service.log", None
        Page("embedding").write_files(machine.disk)

    def start(self):
        self._log.write_text("")
        self._process = self._machine.spawn(f"echo $$ > pid; exec {sys.executable} service.py >> {self._log} 2>&1")

    def signal(self, number):
        self._machine.must(f"kill -{int(number)} $(cat pid)")

    def exit_code(self):
        return self._process.wait(PATIENCE_S)

    def has_exited(self):
        return self._process.poll() is not None

    def output(self):
        text = self._log.read_text()
        assert "Traceback" not in text, text
        return text

    def starts(self):
        """Return the dictionary that it has printed."""

        def printed():
            assert not self.has_exited(), self.output()
            return re.search(r"(?m)^starts: (.*)\n", self.output())

        return ast.literal_eval(until(printed, f"the output of {self._machine}")[1])


@pytest.fixture
def instances():
    with Rig() as rig:
        machines = [rig.add(name) for name in "abc"]
        (rig.folder / "hosts").write_text("".join(f"{each.address} shop.internal\n" for each in machines))
        (rig.folder / "host.conf").write_text("multi on\n")
        for machine in machines:
            machine.env["VSYNC_SECRET"] = rig.secret.read_text()
            for name in ("hosts", "host.conf"):
                machine.must(f"mount --bind {rig.folder / name} /etc/{name}")
        instances = [Instance(machine) for machine in machines]
        yield instances
        print(*(each.output() for each in instances), sep="\n")


def start(instances):
    """Return how often each host has started. The instance that writes last sees all writes."""
    for each in instances:
        each.start()
    return max((each.starts() for each in instances), key=lambda starts: sum(starts.values()))


def kill(instances, number):
    for each in instances:
        each.signal(number)
    for each in instances:
        each.exit_code()


def test_the_service_continues_by_itself_after_a_stop_and_after_a_crash_of_all_instances(instances):
    assert start(instances) == dict.fromkeys("abc", 1)
    kill(instances, signal.SIGTERM)
    assert start(instances) == dict.fromkeys("abc", 2)
    kill(instances, signal.SIGKILL)
    *majority, late = instances
    assert start(majority) == {"a": 3, "b": 3, "c": 2}
    assert start([late]) == dict.fromkeys("abc", 3)
