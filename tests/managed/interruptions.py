"""A cluster in network namespaces whose commands and daemons stop at a named step (``stops/sitecustomize.py``)."""

import contextlib
import os
import select
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import dlm
import vsync
from tests.lab.ring.network_namespaces import Network
from tests.managed.hosts import Hosts
from tests.waiting import until

NAMES = "abcd"
#: The cases check locks that are not kept, so the lease must outlast the detection of a failure by a wide margin.
TIMERS = "timing.token_ms=500", "timing.consensus_ms=300", "timing.lease_ms=3000"
#: By the number of nodes. The second one waits for the third.
VOTES = {1: {"a": 1}, 2: {"a": 1, "b": 0}, 3: dict.fromkeys("abc", 1), 4: dict.fromkeys("abcd", 1)}


class Cluster(Hosts):
    """Serves one case after another. It begins anew after a case that has failed."""

    def __init__(self):
        super().__init__(Network(f"vi{os.getpid()}", "10.83", NAMES))
        paths = str(Path(__file__).with_name("stops")), self.env.get("PYTHONPATH")
        self.env |= {"STOPS": str(self.folder), "PYTHONPATH": os.pathsep.join(filter(None, paths))}
        self._sound = False

    def __exit__(self, *_):
        try:
            super().__exit__()
        finally:
            self.network.remove()

    @contextlib.contextmanager
    def of(self, size):
        """Yield the names of so many members."""
        sound, self._sound = self._sound, False
        if not sound:
            for name in self.names:
                self._wipe(name)
            self.network.make()
            self.init("a")
            self("a", "config", "set", *TIMERS)
        while len(names := self.names) > size or (len(names) == 2 and self.votes("a") != VOTES[2]):
            self._remove(names[-1])
        for name in NAMES[len(names) : size]:
            self(name, "join", self.invitation())
        self.settled(size)
        try:
            yield NAMES[:size]
            # A repeated command starts a second daemon if the first is slow to start. One of them exits, unless the
            # next case has wiped the host by then: it would create the directory again.
            until(lambda: all(self._count_daemons(name) <= 1 for name in NAMES), "the exit of a second daemon")
        except BaseException:
            print(self.logs())
            raise
        self._sound = True

    def invitation(self):
        """As ``invite``, without the start of a program."""
        with vsync.connect(self.url("a")) as client:
            wishes = {"seconds": 3600, "replaces": None, "votes": 1, "up_to": 0}
            return client.channel.call("node", "invite", wishes, 60)["invitations"][0]["text"]

    def settled(self, size):
        """Wait until each of so many nodes is a member, and lists exactly these with their votes."""
        names = NAMES[:size]
        self.together(names)
        until(lambda: all(self.votes(name) == VOTES[size] for name in names), f"the votes {VOTES[size]}")
        until(lambda: self.status("a")["key_store"]["votes_settled"], "the last vote")
        self.together(names)

    def members(self, at):
        return {row["name"] for row in self.status(at)["nodes"] if row["member"]}

    def _count_daemons(self, name):
        count, ending = 0, f"--config\0{self.folder / name}/vsyncd.toml\0".encode()
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                count += (path / "cmdline").read_bytes().endswith(ending)
        return count

    def _remove(self, name):
        """It runs until then, as the last but one vote is needed for its own removal."""
        with vsync.connect(self.url("a")) as client:
            client.change_nodes("remove", name)
        self._wipe(name)
        self.together(self.names)

    def _wipe(self, name):
        self.stop(name, signal.SIGKILL)
        shutil.rmtree(self.folder / name)

    @contextlib.contextmanager
    def stop_at(self, host, step):
        """Yield a function that waits until that host stands at the step. It goes on at the end of the block."""
        path = self.folder / f"{host} {step}"
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(path))
            listener.listen()

            def reached():
                assert select.select([listener], [], [], 60)[0], f"{host} has not reached the step {step!r}"

            try:
                yield reached
            finally:
                path.unlink()

    @contextlib.contextmanager
    def running(self, name, *words):
        """Yield the process of a command."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(self.command(name, *words), env=self.env, cwd=self.folder, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()


class Locks(contextlib.ExitStack):
    """A program at each of these nodes holds a lock, which must stay valid until ``close``."""

    def __init__(self, cluster, names):
        super().__init__()
        self._cluster, self._names = cluster, names

    def take(self):
        for name in self._names:
            self.enter_context(self._valid_throughout(name))

    @contextlib.contextmanager
    def _valid_throughout(self, name):
        """The lock is not kept: the keep time would hide a lost quorum."""
        lost = []
        with (
            contextlib.closing(dlm.connect(self._cluster.url(name), keep=False)) as client,
            client.lock(name, timeout=60, on_lost=lambda _, why: lost.append(why)) as held,
        ):
            yield
            assert held.valid, f"the lock at {name}"
            assert not lost, f"the lock at {name}: {lost}"
