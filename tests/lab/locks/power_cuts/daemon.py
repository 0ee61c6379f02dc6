"""``vsyncd`` with a disk that is slow to begin its writes: ``python -m … QUORUM ARGUMENT…``.

QUORUM is ``majority``, or ``one`` for a daemon with a bug: it confirms what a single disk has.
"""

from __future__ import annotations

import random
import sys
import time
from typing import Any

from vsync import daemon
from vsync.runtime.storage.store_file import StoreFile
from vsync.services.states import catalog, quotas
from vsync.store import store

#: Each process draws its longest delay, so that some disks are far behind the others at a crash.
DELAYS_S = (0.005, 0.05, 0.2)


def main() -> int:
    """Run the daemon. Return its exit code."""
    chance, commit = random.Random(), StoreFile._commit
    longest = chance.choice(DELAYS_S)

    def late_commit(*arguments: Any) -> None:
        time.sleep(chance.uniform(0, longest))
        commit(*arguments)

    StoreFile._commit = late_commit  # type: ignore[method-assign,assignment]
    catalog.TAIL_BYTES, quotas.LEAST_LOG = 500, 2_000  # so that crashes meet blocks and checkpoints
    if sys.argv[1] == "one":
        store.is_quorum = lambda view, nodes: True  # type: ignore[attr-defined]
    return daemon.main(sys.argv[2:])


if __name__ == "__main__":
    sys.exit(main())
