"""``python -m vsync.testing.groups.storm``"""

import sys

from vsync.testing.groups.storm.run import main

if __name__ == "__main__":
    sys.exit(main())
