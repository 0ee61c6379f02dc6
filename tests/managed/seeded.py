"""Hosts that become nodes by ``vsync up``."""

import json
import os
import secrets
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

from tests.managed.hosts import Hosts, timer_options
from tests.waiting import until
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.seeds.disk import Disk


class SeededHosts(Hosts):
    """All hosts have the same join secret in their environment, until ``new_secret`` replaces it."""

    def __init__(self):
        super().__init__()
        self.timer_options = timer_options()  #: ``up`` adds them to each command
        self.new_secret()

    def __exit__(self, kind, error, traceback):
        if error is not None:
            error.add_note(self.logs())
        super().__exit__()

    def new_secret(self):
        self.env["VSYNC_SECRET"] = secrets.token_hex(32)
        return self.env["VSYNC_SECRET"]

    def up(self, name, *words, seeds="abc", expect=3, wait="0"):
        """Return the exit code and the JSON output. ``seeds`` are the names of hosts."""
        options = ("--seeds", ",".join(map(self.address, seeds)), "--wait", wait, "--json", *self.timer_options)
        done = self.attempt(name, "up", *options, *(("--expect", str(expect)) if expect else ()), *words)
        assert done.returncode in (0, 3), done.stderr
        return done.returncode, json.loads(done.stdout)

    def up_together(self, names, *words, **options):
        """Run the same command on all these hosts simultaneously. Return its outputs when all nodes are ready."""
        with ThreadPoolExecutor(len(names)) as pool:
            results = list(pool.map(lambda name: self.up(name, *words, wait="90s", **options), names))
        assert [code for code, _ in results] == [0] * len(names), results
        return [output for _, output in results]

    def found(self, *words, names="abc", expect=3):
        self.up_together(names, *words, seeds=names, expect=expect)
        self.settled(names)

    def settled(self, names):
        """Wait until exactly these hosts are the nodes and the members, and all of them vote."""
        self.together(names)
        for name in names:
            until(lambda at=name: self.votes(at) == dict.fromkeys(names, 1), f"votes of {names}")
        self.together(names)  # again, because a change of the votes shows before its view

    def ask(self, name, *words):
        """Return the JSON output without its version."""
        return {key: value for key, value in json.loads(self(name, *words, "--json")).items() if key != "v"}

    def stored(self, name):
        return Folder(self.folder / name / "state").read()

    def disk(self, name):
        return Disk(self.folder / name / "state")

    def waits(self, name, reason):
        """Wait until the daemon gives a reason that contains these words, and check that the host has no node."""
        until(lambda: reason in self.disk(name).why_waiting(), f"{name} waiting because of {reason!r}")
        assert self.stored(name) is None

    def signal(self, name, number):
        os.kill(self.pid(name), number)

    def kill(self, name):
        self.stop(name, signal.SIGKILL)

    def wipe(self, name, keep_config=False):
        self.kill(name)
        shutil.rmtree(self.folder / name / ("state" if keep_config else ""))

    def log(self, name):
        return (self.folder / name / "vsyncd.log").read_text()
