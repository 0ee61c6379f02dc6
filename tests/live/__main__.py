"""``python -m tests.live``: the live tests."""

import sys

from tests.tiers.live_run import main

sys.exit(main())
