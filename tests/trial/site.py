"""The five hosts of a trial, a sixth one for remote clients, and the programs on all of them."""

import compileall
import contextlib
import json
import math
import os
import shlex
import shutil
import subprocess
import sys
import time

from tests.machines.rig import COMMAND_S, PRIORITIZE, ROOT, eventually
from tests.released.cluster import LAST, Package
from tests.trial.monitor import say
from tests.trial.records import (
    COUNTER,
    DICTIONARY,
    FACTS,
    GREEDY,
    ONCE,
    OPERATOR,
    REMOTE,
    UNATTENDED,
    UNCONTENDED,
    Recorder,
)
from tests.trial.storm import Storm
from tests.trial.verdict import CALMING_S, HANG_S

NAMES = "abcde"
REMOTE_PLACES = ("remote1", "remote2")
LIBRARIES = ("old", "new")
HOLDERS = [f"holder-{number}" for number in range(100)]
#: By library, so that the verdict can require a share of the grants for each.
GREEDY_USERS = {"old": 54_321, "new": 54_322}
CALM_WATCH_S = 5  #: for how long the greedy program must show that it has recovered
TURN_S = 0.3
RIVAL_S = 2
RECOVERY_S = 120  #: includes the longest probation


class Site:
    """Each place has one program for each library.

    A program never releases its own lock, which shows needless losses. A rival waits for all these locks, so a
    premature grant shows as two holders. In addition, all programs take turns with one lock, except
    the ``HOLDERS``, which are remote and have only their own lock. Each place also has a program whose lock has no
    rival.
    """

    def __init__(self, rig, directory, monitor, greedy_group):
        self.rig, self.directory, self._monitor = rig, directory, monitor
        self.record = Recorder(directory, OPERATOR)
        self.storm = None
        self.greedy_group, self._overloads = greedy_group, 0
        self._old = Package.install(LAST, directory / LAST.name)
        self._greedy_urls = {}  # by library: for a remote client
        self._programs = {}  # by name: the machine
        self._hosts = {}  # by place: the current machine
        #: For a new host. The URL of the remote programs never changes, so it should list only one unused address.
        self.free_address = "10.0.0.250"

    @property
    def hosts(self):
        return list(self._hosts.values())

    def create(self, holders_group):
        """Set the cluster up with the commands of the last release, and start the programs."""
        self._hosts = {name: self.rig.add(name) for name in NAMES}
        first, *others = self.hosts
        remote = self.rig.add(REMOTE)
        for host in self.hosts:
            host.env |= {"PATH": f"{self._old.programs}:{host.env['PATH']}", "PYTHONPATH": str(self._old.modules)}
        first.must("vsync init --dir DIR")
        for host in others:
            host.must(f"{first.invite()} --dir DIR")
        for host in self.hosts:
            host.prioritize_daemon()
        self.wait_for_cluster()
        remote.env["VSYNC_URL"] = self._add_client("trial", "nobody")
        remote.must(f"dlm space create {FACTS}")  # the local programs are root, which may open any lockspace
        for library, user in GREEDY_USERS.items():
            self._greedy_urls[library] = self._add_client(f"{GREEDY}-{library}", user)
        for directory in (self.rig.folder, self.directory):
            directory.chmod(0o711)  # the greedy users must reach the sockets and the last release's library
        for host in self.hosts:
            self._start_programs(host, host.name)
        for place in REMOTE_PLACES:
            self._start_programs(remote, place)
        self._start_holders(remote, holders_group)
        self._start_sole_holders()
        self.wait_for_programs()
        wanted = {f"own-{place}-{library}": RIVAL_S for place in (*NAMES, *REMOTE_PLACES) for library in LIBRARIES}
        self._start_program(remote, "rival", "new", wanted | dict.fromkeys(HOLDERS, RIVAL_S))
        self.wait_for_programs()
        self.record("", "started", name=UNATTENDED, host=REMOTE, is_old=False, tasks=[])
        self._visit()
        self.record("", "created")

    def _add_client(self, name, user):
        """Return the URL for a remote client of this user."""
        first, key = self.hosts[0], self.rig.folder / f"{name}.key"
        first.must(f"vsync clients add {name} --user {user}")
        shutil.move(first.disk / key.name, key)
        return f"vsync://{','.join(host.address for host in self.hosts)}?key={key}"

    def install_current_code(self, host):
        for package in ("vsync", "dlm"):
            compileall.compile_dir(ROOT / package, quiet=1)  # as pip does, or it would use up the keep time
        host.env |= {name: self.rig[REMOTE].env[name] for name in ("PATH", "PYTHONPATH")}

    def start_daemon(self, host):
        self._launch(host, "vsyncd")
        assert eventually(host.status, COMMAND_S), f"vsyncd does not start on {host}"

    @contextlib.contextmanager
    def next_daemon(self, host):
        """Let a daemon import its modules now, and start at the end of the block."""
        pipe = host.disk / "start"
        os.mkfifo(pipe)
        self._launch(host, f"{sys.executable} -m tests.trial.waiting_daemon {pipe}")

        def open_if_read():
            with contextlib.suppress(OSError):
                return os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)

        descriptor = eventually(open_if_read, COMMAND_S)
        assert descriptor, f"vsyncd does not load on {host}"
        pipe.unlink()
        with open(descriptor, "wb"):
            yield

    def _launch(self, host, program):
        """Unlike ``Machine.boot``, detach the daemon, because nsenter would stop together with a paused child."""
        daemon = f"pid=$$; {PRIORITIZE} && exec {program} --config DIR/vsyncd.toml"
        host.must(f"setsid -f sh -c '{daemon}' < /dev/null >> DIR/vsyncd.log 2>&1")

    def replace(self, old, new):
        """Let a machine whose node has joined take the place of one that is off."""
        place = self._place_of(old)
        self._hosts[place] = new
        new.prioritize_daemon()
        self._start_programs(new, place)
        self._start_sole_holder(new, place)

    def _place_of(self, host):
        return next(place for place, machine in self._hosts.items() if machine is host)

    # Programs

    def _start_programs(self, machine, place):
        for library in LIBRARIES:
            name = f"{place}.{machine.number}-{library}"
            self._start_program(machine, name, library, {f"own-{place}-{library}": math.inf})

    def _start_program(self, machine, name, library, holds):
        tasks = ["turns", "job", ONCE, COUNTER, DICTIONARY]
        tasks += [lock for lock, seconds in holds.items() if seconds == math.inf]
        is_old = library == "old"
        self.record("", "started", name=name, host=machine.name, is_old=is_old, tasks=tasks)
        arguments = json.dumps([str(self.directory), name, is_old, holds | {"turns": TURN_S}])
        self._spawn(machine, name, library, "tests.trial.program", arguments)

    def _visit(self):
        command = shlex.join([sys.executable, "-m", "tests.trial.visitor", str(self.directory)])
        self.rig[REMOTE].must(f"env {self._variables('new')} {command}")

    def _start_sole_holders(self):
        """Their guarantee needs a lockspace that ``answer_change`` does not affect."""
        self.hosts[0].must(f"dlm space create {UNCONTENDED} --answer stable --mode 666")
        for place, machine in (self._hosts | dict.fromkeys(REMOTE_PLACES, self.rig[REMOTE])).items():
            self._start_sole_holder(machine, place)

    def _start_sole_holder(self, machine, place):
        name = f"{UNCONTENDED}-{place}.{machine.number}"
        self.record("", "started", name=name, host=machine.name, is_old=False, tasks=[name])
        self._spawn(machine, name, "new", "tests.trial.sole_holder", str(self.directory), name)

    def _spawn(self, machine, name, library, module, *arguments):
        command = shlex.join([sys.executable, "-m", module, *arguments])
        machine.spawn(f"exec env {self._variables(library)} {command} > {self.directory / name}.log 2>&1")
        self._programs[name] = machine

    def _start_holders(self, machine, group):
        """The holders together get the CPU share of one daemon.

        With less, a hundred holders would stall for seconds whenever the machine is busy. Without a control group
        they share the priority of their session, but that works only where the kernel groups processes by session.
        """
        for name in HOLDERS:
            self.record("", "started", name=name, host=machine.name, is_old=False, tasks=[name])
        command = shlex.join([sys.executable, "-m", "tests.trial.holders", str(self.directory), *HOLDERS])
        share = f"echo 0 > {shlex.quote(str(group))}" if group else f"pid=$$; {PRIORITIZE}"
        script = shlex.quote(f"{share} && exec {command}")
        machine.spawn(f"exec setsid sh -c {script} > {self.directory}/holders.log 2>&1")
        self.count("remote holders", len(HOLDERS))

    def _variables(self, library):
        return shlex.quote(f"PYTHONPATH={self._old.modules}:{ROOT}" if library == "old" else f"PYTHONPATH={ROOT}")

    def power_off(self, host):
        host.power_off()
        self.storm.note_power_off(host)
        for name, machine in self._programs.items():
            if machine is host:
                self.record("", "killed", name=name)

    @contextlib.contextmanager
    def storming(self, number, chance):
        """Run a local and a remote storm client with each library during the block, and then judge them."""
        self.storm = Storm(self.directory / f"storm-{number}", chance.getrandbits(32))
        for library, host in zip(LIBRARIES, chance.sample(self.hosts, 2), strict=True):
            for machine in chance.sample([host, self.rig[REMOTE]], 2):  # only every other client keeps locks
                self.storm.start_client(machine, self._variables(library), machine.env["VSYNC_URL"])
        yield
        verdict = self.storm.finish()
        self.count("grants to storm clients", verdict.grants)
        for problem in verdict.problems:
            self.violation(f"storm, {problem.rule}", problem.text)

    @contextlib.contextmanager
    def overloading(self, chance):
        """Let a local and a remote greedy process with each library burst during the block, and then calm down."""
        self._overloads += 1
        processes = {}
        for library, host in zip(LIBRARIES, chance.sample(self.hosts, 2), strict=True):
            for machine in (host, self.rig[REMOTE]):
                name = f"{GREEDY}{self._overloads}-{machine.name}-{library}"
                processes[name] = self._start_greedy(machine, name, library)

        def switch(event):
            say(f"  the greedy program is {event}")
            self.record("", event)
            for process in processes.values():
                print(file=process.stdin, flush=True)

        self.wait_for_programs()
        switch("bursting")
        yield
        switch("calming")
        time.sleep(CALMING_S + CALM_WATCH_S)
        self.wait_for_programs()
        for process in processes.values():
            process.stdin.close()
        eventually(lambda: all(process.poll() is not None for process in processes.values()), HANG_S)
        for name, process in processes.items():
            assert process.poll() == 0, f"{name} hangs or has failed"
            self.record("", "killed", name=name)

    def _start_greedy(self, machine, name, library):
        """Its control group is not that of the holders, because it would take their CPU time."""
        is_old, is_remote = library == "old", machine.name == REMOTE
        self.record("", "started", name=name, host=machine.name, is_old=is_old, tasks=[GREEDY])
        url, user = (self._greedy_urls[library], None) if is_remote else (machine.url, GREEDY_USERS[library])
        arguments = json.dumps([str(self.directory), name, is_old, user])
        command = shlex.join([f"VSYNC_URL={url}", sys.executable, "-m", "tests.trial.greedy", arguments])
        share = f"echo 0 > {shlex.quote(str(self.greedy_group))} && " if self.greedy_group else ""
        line = f"{share}exec env {self._variables(library)} {command} > {self.directory / name}.log 2>&1"
        return machine.spawn(line, stdin=subprocess.PIPE)

    # Operations

    @contextlib.contextmanager
    def disturbing(self, cause, *hosts):
        """The hosts count as disturbed until the cluster is complete again and all programs have made progress."""
        names, place = [host.name for host in hosts], self._place_of(hosts[0])
        say(f"  {', '.join(names)}: {cause}")
        self.record("", "disturbed", hosts=names, cause=cause)
        yield
        self.wait_for_cluster()
        self.wait_for_programs()
        member = self._hosts[place]
        assert eventually(lambda: "parked" not in member.must("dlm ls").out, RECOVERY_S), "a lock stays parked"
        self.record("", "recovered")
        self._visit()

    def wait_for_cluster(self):
        assert eventually(lambda: all(host.has_equal_votes() for host in self.hosts), RECOVERY_S), "unequal votes"
        self.rig.together(self.hosts, RECOVERY_S)

    def wait_for_programs(self):
        """Wait until each task of each program has succeeded again."""
        now, idle_since = time.monotonic(), self._monitor.idle_since
        assert eventually(lambda: not idle_since(now), RECOVERY_S), f"no progress of {idle_since(now)}"

    # Results

    def count(self, what, number=1):
        self.record("", "counted", what=what, number=number)

    def violation(self, kind, text):
        self.record("", "violation", kind=kind, text=text)

    def collect_logs(self):
        """Copy the logs out of the rig, and report the tracebacks in all logs."""
        (self.directory / "commands.txt").write_text("\n".join(self.rig.transcript))
        for machine in self.rig.machines:
            if log := machine.log():
                (self.directory / f"vsyncd-{machine.name}.{machine.number}.log").write_text(log)
        for path in self.directory.glob("*.log"):
            if "Traceback" in path.read_text(errors="replace"):
                self.violation("traceback", str(path))
