"""Local sessions on a ``KeepStage`` that send single requests, as a client written from docs/ipc.md would."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import Any

from dlm.protocol.modes import EX
from dlm.table.lockspace_options import Options
from tests.dlm.keeping import KEEP_S, KeepStage
from tests.lab.locks.programs.door import LocalEnd
from tests.lab.locks.programs.wire import END
from vsync.service import Credentials

__all__ = ["Raw", "secret", "stable_stage"]


def secret(number: int = 1) -> bytes:
    return number.to_bytes(16, "big")


def stable_stage(**settings: Any) -> KeepStage:
    """Return a cluster whose lockspace ``default`` is stable, also after a start of all nodes."""
    stage = KeepStage(**settings)
    stage.locks.options = replace(stage.locks.options, space=Options(stable=True))
    assert Raw(stage, 1).call("space_set", answer="stable")["answer"] == "stable"
    return stage


class Raw:
    """It confirms nothing by itself. The result of a request that was refused is the error's code."""

    def __init__(self, stage: KeepStage, node: int, uid: int = 0) -> None:
        self.stage, self._rids = stage, count(1)
        self.results: dict[int, Any] = {}
        self.frames: list[Any] = []
        door = stage.programs.doors[node]
        self.end = LocalEnd(door, stage.programs.new_number(), lambda: None)
        self.end.send, self.end.go_on = self._read, lambda: None
        door.admit(self.end, Credentials(self.end.number, uid, uid, "raw", strict=True))

    def _read(self, frame: Any) -> None:
        self.frames.append(frame)
        if frame and frame[0] and type(frame[1]) is bool:
            self.results[frame[0]] = frame[2] if frame[1] else frame[2]["code"]

    def pushes(self, kind: str) -> list[Any]:
        return [frame[3] for frame in self.frames if frame[1:3] == ["dlm", kind]]

    def send(self, verb: str, **args: Any) -> int:
        self.end.take([rid := next(self._rids), "dlm", verb, args])
        return rid

    def result(self, rid: int) -> Any:
        self.stage.until(lambda: rid in self.results, 4 * KEEP_S)
        return self.results[rid]

    def call(self, verb: str, **args: Any) -> Any:
        return self.result(self.send(verb, **args))

    def lock(self, h: int = 1, name: bytes = b"r", mode: int = EX, **args: Any) -> Any:
        return self.call("lock", h=h, name=name, mode=mode, **args)

    def ticket(self, h: int = 1, number: int = 1) -> Any:
        return self.call("keep", h=h, secret=secret(number), ticket_only=True)

    def hold(self, h: int = 1, name: bytes = b"r", mode: int = EX, **args: Any) -> int:
        """Get a lock with only a ticket. Return its fencing token."""
        fence = self.lock(h, name, mode, **args)["fence"]
        assert self.ticket(h)["keep_us"] == 0
        return fence

    def resume(self, number: int = 1, move: int = 1, **args: Any) -> Any:
        return self.call("resume", h=1, name=b"r", secret=secret(number), move=move, **args)

    def hang_up(self) -> None:
        self.end.take(END)
