"""Starts and stops instances as an orchestrator does: each has a new host, and one name has all their addresses."""

import contextlib
import itertools
import json
import os
import sys
import time

import vsync
from tests.machines.programs import Program, spans_by_name, two_holders
from tests.machines.rig import PRIORITIZE, at_once, eventually
from tests.machines.scaling import application
from tests.machines.scaling.application import DICTIONARY, EXPECT, REMOVE_AFTER_S, SEEDS

PATIENCE_S = 90
_HOSTS_BYTES = 4096


def noting_pid(command, path):
    """Return a command that runs this one in its own process group, and writes its process id to a file."""
    return f"setsid sh -c 'echo $$ > {path}; exec {command}'"


class Instance:
    """The application on a machine, with an embedded node or with a daemon."""

    def __init__(self, machine, is_embedded, transport):
        self.machine, self.name, self._daemon = machine, machine.name, None
        machine.dir.mkdir()
        if not is_embedded:
            options = f"--expect {EXPECT} --remove-after {REMOVE_AFTER_S} --leave-on-stop --transport {transport}"
            up = f"vsync up --foreground --dir DIR --seeds {SEEDS} {options}"
            self._daemon = machine.spawn(f"exec {noting_pid(up, 'daemon.pid')} >> DIR/vsyncd.log 2>&1")
        command = f"{sys.executable} -m {application.__name__} DIR" + f" --embedded {transport}" * is_embedded
        self.program = Program(machine, application.uses(self.name), noting_pid(command, "program.pid"))

    def __repr__(self):
        return self.name

    def prioritize(self):
        """Give the node the priority of the service. Otherwise other tests can starve it until it is evicted.

        Python must have started first: at this priority, its imports could starve the nodes of those tests.
        """
        assert eventually((self.machine.dir / "state").exists, PATIENCE_S), f"the node on {self} does not start"
        self.machine.must(f"pid=$(cat {'daemon' if self._daemon else 'program'}.pid); {PRIORITIZE}")

    def stop(self):
        """Stop the program and then its daemon, as Kubernetes does with a sidecar."""
        self.machine.must("kill $(cat program.pid)")
        assert eventually(lambda: not self.program.is_running(), PATIENCE_S), f"the program on {self} hangs"
        if self._daemon is not None:
            self.machine.must("kill $(cat daemon.pid)")
            assert self._daemon.wait(PATIENCE_S) == 0
        self.machine.power_off()

    def kill(self):
        self.machine.must("kill -9 $(cat *.pid)")
        self.machine.power_off()

    def orders(self):
        """Return the number and the generation of each order that was confirmed to the program."""
        path = self.machine.disk / "orders"
        lines = path.read_text().splitlines(keepends=True) if path.exists() else []
        return [json.loads(line) for line in lines if line.endswith("\n")]


class Fleet:
    def __init__(self, rig, is_embedded, transport):
        self.rig, self._is_embedded, self._transport = rig, is_embedded, transport
        self.running, self.all = [], []
        self._secret = os.urandom(32).hex()
        self._hosts = rig.folder / "hosts"
        self._hosts.touch()

    def start(self, count):
        machines = [self.rig.add(f"host{len(self.all) + number}") for number in range(1, count + 1)]
        self._publish([*(each.machine for each in self.running), *machines])
        for machine in machines:
            machine.env |= {"VSYNC_SECRET": self._secret, "RESOLV_MULTI": "on"}
            machine.must(f"mount --bind {self._hosts} /etc/hosts")
        new = [Instance(machine, self._is_embedded, self._transport) for machine in machines]
        self.running += new
        self.all += new
        at_once(Instance.prioritize, new)

    def end(self, how, instances):
        """``how`` is ``Instance.stop`` or ``Instance.kill``."""
        began = time.monotonic()
        at_once(how, instances)
        print(f"  {how.__name__} {instances}: {time.monotonic() - began:.1f} s")
        self.running = [each for each in self.running if each not in instances]
        self._publish([each.machine for each in self.running])

    def _publish(self, machines):
        """The file is mounted, so it is overwritten in place. With a constant size, one write does that."""
        lines = "".join(f"{machine.address} {SEEDS}\n" for machine in machines)
        with self._hosts.open("r+") as file:
            file.write(f"127.0.0.1 localhost\n{lines}".ljust(_HOSTS_BYTES, "\n"))

    def settle(self):
        """Wait until exactly the running instances are the voters, all of them work, and one leads."""
        votes, witness = {each.name: 1 for each in self.running}, self.running[0].machine
        self._wait(lambda: witness.votes() == votes, f"the voters are not {self.running}")
        self.rig.note(f"the voters are {self.running}")
        before = {each: len(each.orders()) for each in self.running}
        for each in self.running:
            self._wait(lambda each=each: len(each.orders()) > before[each], f"{each} takes no order")
            self._wait(lambda each=each: each.program.valid(f"own/{each}"), f"{each} does not hold its lock")
        self._wait(lambda: any(each.program.valid("leader") for each in self.running), "there is no leader")

    def _wait(self, condition, complaint):
        is_met = eventually(lambda: self._failures() or condition(), PATIENCE_S)
        assert not self._failures()
        assert is_met, complaint

    def _failures(self):
        """Return the exceptions and lost locks of all programs, including those that no longer run."""
        return {each: found for each in self.all if (found := each.program.errors() or each.program.losses())}

    @contextlib.contextmanager
    def phase(self, name):
        """Settle after the block, and print the time."""
        began = time.monotonic()
        self.rig.note(f"--- {name}")
        yield
        self.settle()
        print(f"{name}: {time.monotonic() - began:.1f} s")

    def judge(self):
        programs = [each.program for each in self.all]
        assert not self._failures()
        assert not two_holders(programs)  # this includes two leaders
        for spans in spans_by_name(programs):
            for earlier, later in itertools.pairwise(spans):
                is_same_grant = (earlier.holder, earlier.fence) == (later.holder, later.fence)
                assert is_same_grant or earlier.fence < later.fence, (earlier, later)
        orders = [(number, generation, each.name) for each in self.all for number, generation in each.orders()]
        assert len({number for number, _, _ in orders}) == len(orders)
        with (
            vsync.connect(self.running[0].machine.url) as client,
            vsync.ReplicatedDict(client, DICTIONARY) as shared,
        ):
            entries = shared.copy(timeout=PATIENCE_S)
            assert {generation for _, generation, _ in orders} == {shared.generation}
        assert not [(number, host) for number, _, host in orders if entries.get(f"order/{number}") != host]
        terms = {span.fence for each in programs for span in each.spans() if span.name == "leader"}
        print(f"{len(self.all)} instances, {len(orders)} confirmed orders, {len(terms)} terms")
