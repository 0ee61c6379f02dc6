"""A host's cron with a clock that the test sets. It forks ``dlm run``, which saves the time of the imports.

Each line of input is ``[time, arguments]`` in JSON. The answer is the exit code, after any output of the run.
"""

import gc
import json
import os
import signal
import sys
import time

from dlm import Client  # noqa: F401 - imported before the forks
from dlm.cli.run import locked_command
from dlm.cli.run.command_line import command_line, main

LIMIT_S = 180  #: a run that hangs ends with exit code 142

if __name__ == "__main__":
    locked_command.QUIET_S = LIMIT_S  # a slow machine adds no line to what the tests read
    command_line()  # argparse imports modules and compiles patterns on first use
    gc.disable()  # a collection in a child would copy the parent's memory
    for line in sys.stdin:
        now, arguments = json.loads(line)
        if not (child := os.fork()):
            signal.alarm(LIMIT_S)
            time.time = lambda now=now: now
            os._exit(main(arguments))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
