"""``python -m tests.lab.ring.groups``"""

import sys

from tests.lab.ring.groups.seeds import main

if __name__ == "__main__":
    sys.exit(main())
