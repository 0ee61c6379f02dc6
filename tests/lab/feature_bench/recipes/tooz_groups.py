"""The recipes for tooz. They are the same for all systems, and only the driver differs."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from tests.lab.feature_bench.callers import Caller


class ToozGroups:
    """A base for the recipes of a system that has a driver."""

    _tooz_url: str

    def fill_group(self, caller: Caller, members: int) -> None:
        group = caller.name.encode()
        with ExitStack() as stack:
            for number in range(members):
                member = stack.enter_context(self._coordinator(b"%d" % number))
                if number == 0:
                    member.create_group(group).get()
                member.join_group(group, {"number": number}).get()
            caller.stay()

    def read_capabilities(self, caller: Caller, members: int) -> None:
        group = caller.name.encode()
        with self._coordinator(b"reader") as reader:
            while caller.again():
                number = random.randrange(members)
                assert reader.get_member_capabilities(group, b"%d" % number).get() == {"number": number}

    def update_capabilities(self, caller: Caller, members: int) -> None:
        group = caller.name.encode()
        with self._coordinator(b"writer") as writer:
            writer.join_group(group).get()
            while caller.again():
                writer.update_capabilities(group, {"number": caller.operations}).get()

    @contextmanager
    def _coordinator(self, member: bytes) -> Iterator[Any]:
        from tooz import coordination  # the other rows do not need tooz

        coordinator = coordination.get_coordinator(self._tooz_url, member)
        coordinator.start()
        yield coordinator
        coordinator.stop()
