"""Runs ``python -m dlm.bench.fleet``."""

import sys

from dlm.bench.fleet.command import main

if __name__ == "__main__":
    sys.exit(main())
