"""Runs ``python -m dlm.bench.compare``."""

import sys

from dlm.bench.compare.command import main

if __name__ == "__main__":
    sys.exit(main())
