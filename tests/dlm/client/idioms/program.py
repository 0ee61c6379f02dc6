"""Runs all idioms, or those of some kinds: ``program.py [KIND...]``.

Each line of input names a function below. The program calls it, and prints its result as a line of JSON.
"""

import gc
import json
import os
import sys
import threading

from dlm.client.session.core import states
from tests.dlm.client.idioms import async_idioms, idioms  # noqa: F401 - they register themselves
from tests.dlm.client.idioms.run import CUES, IDIOMS, LIMIT_S, Run
from tests.waiting import until

SHORT_US = 1_000_000

kinds = sys.argv[1:]
runs = {title: Run(title) for title, idiom in IDIOMS.items() if not kinds or idiom.kind in kinds}


def wait_for_all(condition):
    late = list(runs)

    def is_met():
        late[:] = [title for title in late if not condition(runs[title])]
        return not late

    try:
        until(is_met, seconds=LIMIT_S)
    except AssertionError:
        raise AssertionError(f"not {condition.__name__}: {late}") from None


def has_ended(run):
    return run.has_ended


def start():
    gc.disable()  # no outcome may depend on when the collector runs
    for run in runs.values():
        threading.Thread(target=run, name=run.name, daemon=True).start()
    wait_for_all(Run.is_ready)
    early = {title: run.error for title, run in runs.items() if run.has_ended}
    assert not early, f"ended before the fault: {early}"


def outage():
    CUES["outage"].set()


def fault():
    CUES["fault"].set()
    wait_for_all(Run.has_reacted)


def recover():
    wait_for_all(Run.has_recovered)


def finish():
    CUES["recovery"].set()
    wait_for_all(has_ended)
    work = {False: "stopped", True: "finished"}
    return {
        title: ("repeated" if run.is_finished and run.attempts > 1 else work[run.is_finished], run.error)
        for title, run in runs.items()
    }


def hurry():
    """Shorten the time after which the library releases a forgotten handle."""
    states.FORGOTTEN_AFTER_US = SHORT_US


try:
    for line in sys.stdin:
        print(json.dumps(globals()[line.strip()]()), flush=True)
except BaseException:  # noqa: BLE001 - the threads of the idioms would keep the process alive
    sys.excepthook(*sys.exc_info())
os._exit(1)
