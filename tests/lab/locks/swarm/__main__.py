"""``python -m tests.lab.locks.swarm --seeds 1..2000 --jobs 2``."""

import sys

from tests.lab.locks.swarm.command import main

if __name__ == "__main__":
    sys.exit(main())
