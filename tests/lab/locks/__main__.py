"""``python -m tests.lab.locks --seed 7 --nodes 5``: the simulator of ``tests.lab.ring`` with the lock workload."""

import sys

from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.tools.command import main

if __name__ == "__main__":
    sys.exit(main(None, "tests.lab.locks", lock_plugins))
