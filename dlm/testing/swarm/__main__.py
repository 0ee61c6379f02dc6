"""``python -m dlm.testing.swarm --seeds 1..2000 --jobs 2``."""

import sys

from dlm.testing.swarm.command import main

if __name__ == "__main__":
    sys.exit(main())
