"""A host's cron with a clock that the test sets. It forks ``dlm run``, which saves the time of the imports.

Each line of input is ``[time, arguments]`` in JSON. The answer is the exit code, after any output of the run.
"""

import json
import os
import sys
import time

from dlm import Client  # noqa: F401 - imported before the forks
from dlm.cli.run.command_line import main

if __name__ == "__main__":
    for line in sys.stdin:
        now, arguments = json.loads(line)
        if not (child := os.fork()):
            time.time = lambda now=now: now
            os._exit(main(arguments))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
