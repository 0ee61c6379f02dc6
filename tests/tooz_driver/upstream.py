"""Runs the tests in the wheel of tooz, and writes their results: ``upstream.py RESULTS URL…``.

The suite knows one URL. Here each new coordinator gets the next one, so those of one test are at different nodes.
"""

import itertools
import json
import os
import sys
import unittest
from collections import Counter
from pathlib import Path

from tooz import coordination

MODULES = ["tooz.tests.test_coordination", "tooz.tests.test_partitioner"]


def main(file, *urls):
    turns, used, get_coordinator = itertools.cycle(urls), Counter(), coordination.get_coordinator

    def at_the_next_node(url, *args, **kwargs):
        if url in urls:
            url = next(turns)
            used[url] += 1
            os.environ["TOOZ_TEST_URL"] = url  # for the child processes of the next test
        return get_coordinator(url, *args, **kwargs)

    os.environ["TOOZ_TEST_URL"] = urls[-1]
    coordination.get_coordinator = at_the_next_node
    result = unittest.TextTestRunner(verbosity=2).run(unittest.defaultTestLoader.loadTestsFromNames(MODULES))
    skipped = {test.id().rpartition(".")[2]: why for test, why in result.skipped}
    failed = [f"{test.id()}\n{traceback}" for test, traceback in result.errors + result.failures]
    Path(file).write_text(json.dumps({"ran": result.testsRun, "skipped": skipped, "failed": failed, "used": used}))
    return 0 if result.wasSuccessful() else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
