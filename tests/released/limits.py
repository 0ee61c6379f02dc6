"""Makes a lock recording that reaches every limit in ``dlm/table/constants.py``.

``python -m tests.released.limits FOLDER``, as root, with the release's package in ``PYTHONPATH`` and its programs
in ``PATH``. It writes ``FOLDER/limits.record.xz``.
"""

from __future__ import annotations

import contextlib
import itertools
import lzma
import subprocess
import sys
from pathlib import Path

import dlm
from tests.released.cluster import LIMIT_S, NAMES, Cluster, Package

NAMES_AT_ONCE = 100
VACATED = 1100  #: more shared names than a table remembers without locks
GRANTS = 3000  #: more than the smaller blocks of fencing tokens contain
ROUNDS = 12  #: more than make a shared name private again


def make_private_again(here: dlm.Client, there: dlm.Client) -> None:
    """Share a name, and then use it at one node alone."""
    with here.lock("demoted", dlm.Mode.NL):
        there.acquire("demoted", dlm.Mode.NL).release(wait=True)
        for _ in range(ROUNDS):
            here.acquire("demoted").release(wait=True)
        there.acquire("demoted").release(wait=True)


def reserve_fences(locks: dlm.Client) -> None:
    """Use a private name until it gets the largest block of fencing tokens, and then in an ordered operation."""
    with locks.lock("busy", dlm.Mode.NL):
        for _ in range(GRANTS):
            locks.acquire("busy").release(wait=True)
        locks.acquire_all("busy", "unused").release()


def vacate_names(here: dlm.Client, there: dlm.Client) -> None:
    """Share many names, and leave them without locks."""
    for first in range(0, VACATED, NAMES_AT_ONCE):
        names = [f"v{number}" for number in range(first, first + NAMES_AT_ONCE)]
        with here.acquire_all(*names, mode=dlm.Mode.PR), there.acquire_all(*names, mode=dlm.Mode.PR):
            pass


def create_spaces(locks: dlm.Client, prefix: str) -> None:
    """Create lockspaces until one is refused."""
    with contextlib.suppress(dlm.DLMError):
        for number in itertools.count():
            locks.create_space(f"{prefix}{number}")
    print(f"{len(locks.spaces())} lockspaces")


def main(release: Path) -> None:
    package = Package.from_environment()
    with Cluster(release, states=False) as cluster:
        for name in NAMES:
            cluster.start(name, package, "remote.toml" if name == "a" else "cluster.toml")
        cluster.together()
        file = cluster.folder / "limits.record"
        command = [package.programs / "dlm", "-u", cluster.url("a"), "record", file]
        with subprocess.Popen(command, env=package.env, stderr=subprocess.PIPE, text=True) as recorder:
            try:
                print(recorder.stderr.readline(), end="")
                with (
                    contextlib.closing(dlm.connect(cluster.url("a"))) as here,
                    contextlib.closing(dlm.connect(cluster.url("b"))) as there,
                ):
                    make_private_again(here, there)
                    reserve_fences(here)
                    vacate_names(here, there)
                    with contextlib.closing(dlm.connect(cluster.remote_url())) as user:
                        create_spaces(user, "user")
                    create_spaces(here, "root")
            finally:
                recorder.terminate()
            assert recorder.wait(LIMIT_S) == 0
        (release / "limits.record.xz").write_bytes(lzma.compress(file.read_bytes()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
