"""``python -m vsync.testing.autopilot``"""

import sys

from vsync.testing.autopilot.seeds import main

if __name__ == "__main__":
    sys.exit(main())
