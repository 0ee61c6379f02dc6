"""``python -m vsync.testing.groups``"""

import sys

from vsync.testing.groups.seeds import main

if __name__ == "__main__":
    sys.exit(main())
