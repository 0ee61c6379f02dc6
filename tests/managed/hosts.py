"""Hosts that become nodes by ``vsync init`` and ``vsync join``, each in a folder of its own."""

import contextlib
import fcntl
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import vsync
from tests.timers import timers_ms
from tests.views import is_at_rest
from tests.waiting import until
from vsync.client.client import connect
from vsync.testing.local_cluster import KEEP_LEASES
from vsync.types.presets import CALM

VSYNC = [sys.executable, "-P", "-m", "vsync"]


def timer_options():
    """Return the options with which ``vsync up`` founds a cluster that has the timers for the current test."""
    return ("--timers", CALM.name) if timers_ms() else ()


def set_timers(url):
    """Give a cluster that ``vsync init`` has just created the timers for the current test."""
    if calm := timers_ms():
        calm["keep_ms"] = KEEP_LEASES * calm["lease_ms"]  # otherwise vsync check finds it too short
        changes = {f"timing.{key}": value for key, value in calm.items()}
        with vsync.connect(url) as client:
            if not changes.items() <= client.settings()["settings"].items():
                client.change_settings(changes, timeout=90)


class Hosts:
    """Without a ``Network`` of namespaces each host has an address of the loopback."""

    def __init__(self, network=None):
        self.folder, self.network = Path(tempfile.mkdtemp(prefix="vs")), network
        self.env = {key: value for key, value in os.environ.items() if not key.startswith("VSYNC_")}
        self._net = f"127.{random.SystemRandom().randrange(16, 250)}.{os.getpid() % 250}"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name in self.names:
            self.stop(name, signal.SIGKILL)
        shutil.rmtree(self.folder)

    @property
    def names(self):
        return sorted(path.name for path in self.folder.iterdir() if path.is_dir())

    def address(self, name):
        return self.network.address(name) if self.network else f"{self._net}.{ord(name[0]) - 96}"

    def url(self, name):
        return str(self.folder / name / "vsyncd.sock")

    def command(self, name, *words):
        """Return the command line of ``vsync`` on that host."""
        if words[0] in ("init", "join", "restore", "up"):
            words += ("--dir", str(self.folder / name))
            words += () if "--name" in words else ("--name", name)
            words += () if self.network or "--address" in words else ("--address", self.address(name))
        elif words[0] in ("move", "start", "stop", "leave"):
            words += ("--dir", str(self.folder / name))
        else:
            words += ("--url", self.url(name))
        return [*(self.network.inside(name) if self.network else ()), *VSYNC, *words]

    def attempt(self, name, *words, typed=""):
        command = self.command(name, *words)
        return subprocess.run(
            command, input=typed, env=self.env, cwd=self.folder, capture_output=True, text=True, timeout=150
        )

    def __call__(self, name, *words, typed=""):
        done = self.attempt(name, *words, typed=typed)
        assert done.returncode == 0, done.stderr + self.logs()
        return done.stdout

    def refusal(self, name, *words):
        """Return the one sentence with which a command fails."""
        done = self.attempt(name, *words)
        assert (done.returncode, done.stdout) == (1, ""), done
        (line,) = (line for line in done.stderr.splitlines() if not line.startswith("Trying again"))
        return line

    def init(self, name="a", *words):
        """Create a cluster with the timers for the current test. Return the invitations."""
        invitations = json.loads(self(name, "init", "--json", *words))["invitations"]
        set_timers(self.url(name))
        return [row["text"] for row in invitations]

    def invite(self, at, *words):
        return json.loads(self(at, "invite", "--json", *words))["invitations"][0]["text"]

    def three(self, *words):
        for name, invitation in zip("bc", self.init("a", *words), strict=True):
            self(name, "join", invitation)

    def start(self, name):
        """As after a reboot. ``vsync init`` would do it, too, but waits for a quorum."""
        command = [sys.executable, "-P", "-m", "vsync.daemon", "-c", str(self.folder / name / "vsyncd.toml")]
        inside = self.network.inside(name) if self.network else ()
        daemon = subprocess.Popen(
            [*inside, *command], env=self.env, stdin=subprocess.DEVNULL, start_new_session=True
        )
        threading.Thread(target=daemon.wait, daemon=True).start()
        until(lambda: self.status(name), f"the start of {name}")

    def pid(self, name):
        """Return that of the daemon that has this host's state directory, if there is one."""
        for lock in ("lock", "host.lock"):  # a host with seeds holds only the second between two nodes
            with contextlib.suppress(OSError), (self.folder / name / "state" / lock).open() as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    return int(until(Path(file.name).read_text, "the pid"))
        return None

    def stop(self, name, number=signal.SIGTERM):
        if pid := self.pid(name):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
            until(lambda: self.pid(name) != pid, f"the end of {name}")

    def status(self, name):
        try:
            with connect(self.url(name)) as client:
                return client.status()
        except (vsync.NotConnected, vsync.RequestFailed):
            return {}

    def answer(self, name):
        """Return the status as soon as there is one. A host with seeds has none between two nodes."""
        return until(lambda: self.status(name), f"the status of {name}")

    def votes(self, at):
        return {row["name"]: row["votes"] for row in self.answer(at)["nodes"]}

    def together(self, names):
        """Wait until exactly these are in one primary view, have its key store, and form no other."""

        def alike():
            found = [self.status(name) for name in names]
            if not all(is_at_rest(status) and status.get("key_store", {}).get("present") for status in found):
                return False
            views = [status["view"] for status in found]
            return len({view["id"] for view in views}) == 1 and len(views[0]["members"]) == len(names)

        until(alike, f"a view of {names}")

    def logs(self):
        logs = sorted(self.folder.glob("*/vsyncd.log"))
        return "".join(f"\n{path}:\n{path.read_text()[-3000:]}" for path in logs)
