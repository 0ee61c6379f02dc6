"""``python -m tests.lab.ring.states``"""

import sys

from tests.lab.ring.states.seeds import main

if __name__ == "__main__":
    sys.exit(main())
