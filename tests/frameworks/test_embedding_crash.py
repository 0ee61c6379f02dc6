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

    def start(self, *arguments):
        self._log.write_text("")
        command = f"{sys.executable} service.py {' '.join(arguments)}"
        self._process = self._machine.spawn(f"echo $$ > pid; exec {command} >> {self._log} 2>&1")

    def signal(self, number):
        self._machine.must(f"kill -{int(number)} $(cat pid)")

    def exit_code(self):
        return self._process.wait(PATIENCE_S)

    def has_exited(self):
        return self._process.poll() is not None

    def has_file(self, name):
        return (self._machine.disk / name).exists()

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


def start(instances, *arguments):
    """Return how often each host has started. The instance that writes last sees all writes."""
    for each in instances:
        each.start(*arguments)
    return max((each.starts() for each in instances), key=lambda starts: sum(starts.values()))


def stop(instances):
    for each in instances:
        each.signal(signal.SIGTERM)
    assert [each.exit_code() for each in instances] == [0] * len(instances)


def crash(instances):
    for each in instances:
        each.signal(signal.SIGKILL)
    for each in instances:
        each.exit_code()


def expect_advice(instances):
    for each in instances:
        each.start()
    for each in instances:
        assert each.exit_code() == 1
        assert "--resume" in each.output()
        assert "starts:" not in each.output()


def test_only_a_crash_of_all_instances_needs_the_flag(instances):
    assert start(instances) == dict.fromkeys("abc", 1)
    stop(instances)
    assert start(instances) == dict.fromkeys("abc", 2)
    crash(instances)
    expect_advice(instances)
    expect_advice(instances)  # a supervisor that restarts them does not accept the loss
    assert start(instances, "--resume") == dict.fromkeys("abc", 2)  # the snapshots have only the first start
    stop(instances)
    assert start(instances) == dict.fromkeys("abc", 3)
    stop(instances)
    assert start(instances, "--resume") == dict.fromkeys("abc", 4)  # nothing was lost, so it has no effect


def test_the_flag_on_one_instance_suffices_if_the_others_are_restarted(instances):
    """The others may exit before the loss is accepted, so a supervisor restarts them."""
    first, *others = instances
    start(instances)
    crash(instances)
    first.start("--resume")
    for each in others:
        each.start()

    def have_all_started():
        for each in others:
            if each.has_exited():
                each.start()
        return all("starts:" in each.output() for each in instances)

    until(have_all_started, "all instances")
    stop(instances)
    assert start(instances) == dict.fromkeys("abc", 2)  # no snapshot was saved before the crash


def test_a_majority_resumes_without_the_snapshot_of_an_absent_instance(instances):
    *majority, absent = instances
    start(instances)
    stop([absent])
    crash(majority)
    assert start(majority, "--resume") == dict.fromkeys("ab", 1)
    expect_advice([absent])
    assert absent.has_file("shop.snapshot.rejected")
    assert start([absent]) == dict.fromkeys("abc", 1)
