"""Runs ``python -m tests.lab.lock_bench.compare``."""

import sys

from tests.lab.lock_bench.compare.command import main

if __name__ == "__main__":
    sys.exit(main())
