"""``python -m tests.lab.ring.groups.snapshots``"""

import sys

from tests.lab.ring.groups.snapshots.seeds import main

if __name__ == "__main__":
    sys.exit(main())
