"""The faults of a soak. None ends the first node or any client process but the last, so their growth shows.

A fault lasts for a random time and demands nothing meanwhile, so a slow machine cannot fail it.
"""

from __future__ import annotations

import itertools
import os
import resource
from collections.abc import Callable, Iterator

from tests.lab.locks.storm.faults import Faults

FEW_DESCRIPTORS = 16  #: fewer than a daemon has without clients; not 0, as ``poll`` refuses more than the limit


class SoakFaults(Faults):
    """Causes faults; ``mend`` repairs what they leave broken."""

    def series(self) -> Iterator[str]:
        """Yield kinds of faults without end: all possible ones in a random order, then all again."""
        kinds = [kind for kind in KINDS if self.storm.plan.namespaces or kind not in NEED_ROOT]
        while True:
            yield from self.chance.sample(kinds, len(kinds))

    def kill(self) -> None:
        """Kill a daemon (SIGKILL)."""
        self._kill(self.chance.choice(self.cluster.names[1:]))
        self._last()

    def kill_client(self) -> None:
        """Kill a process with all its clients; another one replaces it."""
        self.storm.kill_client(self.storm.client_names[-1])

    def stop(self) -> None:
        """Stop a daemon (SIGSTOP)."""
        self._stop(self.chance.choice(self.cluster.names))
        self._last()

    def cut(self) -> None:
        """Cut off a node."""
        first, *others = self.chance.sample(self.cluster.names, len(self.cluster.names))
        self._apart(others, [first])
        self._last()

    def disk_full(self) -> None:
        """Fill the disk of a node while it has to store a view."""
        self.storm.fill_disk()
        try:
            self._restart_another(self.storm.small_disk)
        finally:
            self.storm.free_disk()

    def descriptors_gone(self) -> None:
        """Leave a daemon no free descriptor while clients and a node connect to it. Then it cannot even use those
        again that it closes, as on a host whose table of files is full.
        """
        node = self.chance.choice(self.cluster.nodes)
        used = set(map(int, os.listdir(f"/proc/{node.pid}/fd")))
        first_free = next(number for number in itertools.count() if number not in used)
        soft, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        for limit in (first_free, FEW_DESCRIPTORS):
            resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (limit, hard))
            self.cluster.status(node.name)  # one client more, whatever the others do
            self.pause(0.5)
        self._restart_another(node.name)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (soft, hard))

    def _restart_another(self, name: str) -> None:
        other = self.chance.choice([each for each in self.cluster.names[1:] if each != name])
        self._kill(other)
        self._start(other)
        self.pause(2.0)

    def _last(self) -> None:
        self.pause(self.chance.uniform(0.2, 2.5))


KINDS: dict[str, Callable[[SoakFaults], None]] = {
    "kill": SoakFaults.kill,
    "kill client": SoakFaults.kill_client,
    "stop": SoakFaults.stop,
    "cut": SoakFaults.cut,
    "disk full": SoakFaults.disk_full,
    "descriptors gone": SoakFaults.descriptors_gone,
}
NEED_ROOT = ("cut", "disk full")
