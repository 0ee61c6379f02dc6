"""Flight recorders in the simulator."""

from __future__ import annotations

from collections.abc import Sequence

from vsync.core.core import Core
from vsync.core.flight_recorder import (
    Recorder,
    Recording,
)
from vsync.service import Service
from vsync.testing.replay import Rerun, rerun
from vsync.types.views import ClusterConfig

LARGE = 64 << 20


class Recorders:
    """Makes cores with a recorder each; keeps all recorders in the order of birth."""

    def __init__(self, limit: int = LARGE) -> None:
        self.limit = limit
        self.made: list[Recorder] = []

    def __call__(
        self, config: ClusterConfig, incarnation: int, services: Sequence[Service], stored: bytes | None, seq: int
    ) -> Core:
        self.made.append(Recorder(self.limit))
        return Core(config, incarnation, services, stored, seq, recorder=self.made[-1])

    def recordings(self) -> list[Recording]:
        """All of them, through a file."""
        return [through_a_file(recorder.take()) for recorder in self.made]


def through_a_file(recording: Recording) -> Recording:
    return Recording.read(b"".join(recording.chunks(reason="a test", wall_us=5, boot_us=2)), "here")


def runs(recordings: Sequence[Recording]) -> list[Rerun]:
    return [rerun(recording, f"recording {index}") for index, recording in enumerate(recordings)]
