"""Runs an image in namespaces, as a container engine would, and serves the names of the containers."""

import os
import signal
from pathlib import Path
from typing import NamedTuple

from tests.packages.image import BORROWED
from tests.packages.support import attempt, running
from tests.waiting import until


class User(NamedTuple):
    uid: int
    gid: int
    groups: list


class Mount(NamedTuple):
    source: Path
    target: str
    read_only: bool


class Container:
    """Process 1 of its own namespace, with a read-only root and without capabilities.

    ``network`` is the command prefix that enters its network namespace. The directory of ``log`` has the files
    ``hosts`` and ``resolv.conf``. Closing ``stack`` kills the container.
    """

    def __init__(self, image, stack, *, log, network, hostname, user, mounts, env, command):
        self.stack, self.log, self.env = stack, log, image.env | env
        self.as_user = ["setpriv", f"--reuid={user.uid}", f"--regid={user.gid}"]
        self.as_user += [f"--groups={','.join(map(str, user.groups))}", "--no-new-privs", "--pdeathsig=keep"]
        self.as_user += ["--inh-caps=-all", "--bounding-set=-all"]
        words = [*network, "bwrap", "--die-with-parent", "--as-pid-1", "--new-session"]
        words += ["--unshare-pid", "--unshare-uts", "--hostname", hostname]
        words += ["--bind", image.root, "/", "--proc", "/proc", "--dev", "/dev"]
        for path in BORROWED:
            words += ["--ro-bind", path, path]
        for name in ("hosts", "resolv.conf"):
            words += ["--ro-bind", log.with_name(name), f"/etc/{name}"]
        for mount in mounts:
            words += ["--ro-bind" if mount.read_only else "--bind", mount.source, mount.target]
        self._command = [*words, "--remount-ro", "/", *self.as_user, *(command or image.config["Cmd"])]
        self.start()

    def start(self):
        self.process = self.stack.enter_context(running(self.log, *self._command, env=self.env))
        self.stack.callback(self.stop, signal.SIGKILL)  # it would outlive bwrap
        self.pid = None
        until(self._has_started, "the container")

    def _has_started(self):
        """True if it has its own root directory, or has already exited."""
        try:
            self.pid = self.pid or int(attempt("pgrep", "-P", self.process.pid).stdout)
            return Path(f"/proc/{self.pid}/comm").read_text() != "bwrap\n"
        except (OSError, ValueError):
            return self.process.poll() is not None

    def inside(self, *command):
        return ["nsenter", f"--target={self.pid}", "-m", "-u", "-n", "-p", "-r", "-w", *self.as_user, *command]

    def exec(self, *command):
        return attempt(*self.inside(*command), env=self.env)

    def spawn(self, name, *command):
        return self.stack.enter_context(running(self.log.with_name(name), *self.inside(*command), env=self.env))

    def stop(self, number=signal.SIGTERM, seconds=60):
        """Return the exit code."""
        if self.process.poll() is None and self.pid:
            os.kill(self.pid, number)
        return self.process.wait(seconds)


class NameServer:
    """dnsmasq, which knows only the names that were published. ``network`` is a command prefix."""

    def __init__(self, network, folder, stack):
        self._names, log = folder / "names", folder / "dns.log"
        self._names.touch()
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
        self._process = stack.enter_context(
            running(log, *network, "dnsmasq", *options, f"--addn-hosts={self._names}")
        )
        until(lambda: "started" in log.read_text(), "the name server")

    def publish(self, records):
        """Replace all names. A record is a line of ``/etc/hosts``."""
        self._names.write_text("".join(f"{record}\n" for record in records))
        self._process.send_signal(signal.SIGHUP)
