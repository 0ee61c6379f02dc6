"""``python -m dlm.testing.soak``."""

import sys

from dlm.testing.soak.command import main

if __name__ == "__main__":
    sys.exit(main())
