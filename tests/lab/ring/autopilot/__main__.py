"""``python -m tests.lab.ring.autopilot``"""

import sys

from tests.lab.ring.autopilot.seeds import main

if __name__ == "__main__":
    sys.exit(main())
