"""``python -m tests.lab.locks.soak``."""

import sys

from tests.lab.locks.soak.command import main

if __name__ == "__main__":
    sys.exit(main())
