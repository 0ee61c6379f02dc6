"""``python -m vsync.testing.groups.snapshots``"""

import sys

from vsync.testing.groups.snapshots.seeds import main

if __name__ == "__main__":
    sys.exit(main())
