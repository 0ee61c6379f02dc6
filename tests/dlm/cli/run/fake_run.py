"""``dlm run`` over a scripted channel: a program for test_locked_command.py.

Environment: FAKE_LOCK = granted | refused | never | unreachable | no_quorum | later: granted when the file
FAKE_GO appears; FAKE_LOSE = a file: the lock is lost when it appears; FAKE_VERBS = a file that gets what was sent,
when the run is over; FAKE_READY = a file that is made when the lock has been asked for; FAKE_OTHER_USER = 1: the
command's processes belong to somebody else, so no signal reaches them; FAKE_SUSPEND = a file: the lock is
suspended while it exists, and time passes very quickly afterwards.
"""

from __future__ import annotations

import errno
import importlib.util
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

from dlm.cli.run import command_line, locked_command
from dlm.cli.run.locked_command import LockedCommand

FAKES = Path(__file__).parents[2] / "client" / "fakes.py"


def main() -> int:
    options, _ = command_line.parse(sys.argv[1:])
    made: list[Any] = []

    def connect() -> Any:
        import dlm
        from vsync.errors import RequestFailed

        how = os.environ.get("FAKE_LOCK", "granted")
        if how == "unreachable":
            raise dlm.NotConnected("the daemon at unix:///nowhere is not running; start vsyncd")
        channel = _fake_channel()
        made.append(channel)

        def lock(args: dict[str, Any]) -> Any:
            if ready := os.environ.get("FAKE_READY"):
                Path(ready).touch()
            if how == "never":
                return channel.PENDING
            while how == "later" and not Path(os.environ["FAKE_GO"]).exists():
                time.sleep(0.005)
            return channel.grant(args) if how in ("granted", "later") else RequestFailed(how, f"so it is: {how}")

        channel.script["lock"] = lock
        if lose := os.environ.get("FAKE_LOSE"):
            threading.Thread(target=_lose, args=(channel, Path(lose)), daemon=True).start()
        if suspend := os.environ.get("FAKE_SUSPEND"):
            threading.Thread(target=_suspend, args=(channel, Path(suspend)), daemon=True).start()
        return dlm.Client._over(channel, clock_us=lambda: channel.now)

    if os.environ.get("FAKE_OTHER_USER"):
        os.killpg = os.kill = _not_permitted
    locked_command.QUIET_S = 3600  # a slow machine adds no line to what the tests read
    code = LockedCommand(options, connect).run()
    if verbs := os.environ.get("FAKE_VERBS"):
        Path(verbs).write_text(" ".join(made[0].verbs()))
    return code


def _not_permitted(group: int, number: int) -> None:
    raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))


def _lose(channel: Any, when: Path) -> None:
    while not when.exists():
        time.sleep(0.005)
    channel.push("lost", h=1, reason="no_quorum")


def _suspend(channel: Any, while_exists: Path) -> None:
    channel.welcome["lease_us"] = 10_000
    while not while_exists.exists():
        time.sleep(0.005)
    channel.page = 1, 0
    channel.push("suspended")
    while while_exists.exists():
        time.sleep(0.005)
    channel.page = 1, 1 << 60
    for _ in range(20):
        channel.now += 100_000_000
        time.sleep(0.01)
    while_exists.with_suffix(".over").touch()


def _fake_channel() -> Any:
    spec = importlib.util.spec_from_file_location("fakes", FAKES)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module.FakeChannel()


if __name__ == "__main__":
    sys.exit(main())
