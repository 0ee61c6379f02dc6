"""``python -m tests.lab.locks.facts``"""

import sys

from tests.lab.locks.facts.seeds import main

if __name__ == "__main__":
    sys.exit(main())
