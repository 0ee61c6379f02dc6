"""Runs ``python -m tests.lab.lock_bench.fleet``."""

import sys

from tests.lab.lock_bench.fleet.command import main

if __name__ == "__main__":
    sys.exit(main())
