"""A temporary PostgreSQL server, and a client of its advisory locks."""

from __future__ import annotations

import glob
import os
import pwd
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from tests.lab.ring_bench.opened import Opened
from vsync.errors import VsyncError
from vsync.testing.local_cluster import die_with_parent, free_ports

PROGRAM = "/usr/lib/postgresql/*/bin/postgres"  #: where Debian installs it
START_S = 60.0
POLL_S = 0.05


class Postgres(Opened):
    """A server with its own directory and port. ``with`` starts it, and later stops it and removes its data.

    It listens on the loopback and asks for no password. Start it from the main thread. Raises ``VsyncError`` if
    PostgreSQL is not installed or does not start.
    """

    host = "127.0.0.1"
    user = database = "postgres"
    port: int

    @property
    def url(self) -> str:
        """The connection string for ``psycopg.connect``."""
        return f"postgresql://{self.user}@{self.host}:{self.port}/{self.database}"

    def _open(self, stack: ExitStack) -> None:
        programs = _newest_programs()
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vsync-postgres-")))
        log = directory / "log"
        output = stack.enter_context(log.open("ab"))
        options: dict[str, Any] = {
            "cwd": directory,
            "stdin": subprocess.DEVNULL,
            "stdout": output,
            "stderr": output,
        }
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            account = pwd.getpwnam("nobody")
            os.chown(directory, account.pw_uid, account.pw_gid)
            options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}

        create = [f"{programs}/initdb", "-U", self.user, "--auth=trust", "--no-sync", "--no-locale", "-E", "UTF8"]
        if subprocess.call([*create, "data"], **options):
            raise _failure(log)

        (self.port,) = free_ports(1)
        address = ["-h", self.host, "-p", str(self.port)]
        # SIGQUIT is the immediate shutdown. Unlike SIGKILL, it ends the children and frees the shared memory.
        start = [f"{programs}/postgres", "-D", "data", "-k", "", *address]
        server = subprocess.Popen(start, preexec_fn=die_with_parent(signal.SIGQUIT), **options)
        stack.callback(server.wait)
        stack.callback(server.send_signal, signal.SIGQUIT)

        deadline = time.monotonic() + START_S
        while subprocess.call([f"{programs}/pg_isready", "--quiet", "-U", self.user, *address]):
            if server.poll() is not None or time.monotonic() > deadline:
                raise _failure(log)
            time.sleep(POLL_S)


class AdvisoryLocks:
    """A client with one connection to such a server. Its locks belong to the session."""

    def __init__(self, port: int) -> None:
        import psycopg

        self._cursor = psycopg.connect(host=Postgres.host, port=port, user=Postgres.user, autocommit=True).cursor()

    def acquire(self, name: str) -> Held:
        """Wait for the lock."""
        self._cursor.execute("SELECT pg_advisory_lock(hashtextextended(%s, 0))", [name])
        return Held(self, name)

    def release(self, name: str) -> None:
        """Release the lock of this name."""
        self._cursor.execute("SELECT pg_advisory_unlock(hashtextextended(%s, 0))", [name])

    def close(self) -> None:
        """Close the connection."""
        self._cursor.connection.close()


class Held(NamedTuple):
    """A lock that a client holds."""

    client: AdvisoryLocks
    name: str

    def release(self) -> None:
        """Release it."""
        self.client.release(self.name)


def _newest_programs() -> Path:
    directories = [Path(path).parent for path in glob.glob(PROGRAM)]
    if not directories:
        raise VsyncError(f"{PROGRAM} is not installed (package postgresql)")
    return max(directories, key=lambda directory: float(directory.parent.name))


def _failure(log: Path) -> VsyncError:
    return VsyncError(f"PostgreSQL did not start:\n{log.read_text(errors='replace')[-1800:]}")
