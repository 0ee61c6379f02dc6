"""An application with one thread for each task. It runs on the last release's library and on the current one."""

import contextlib
import functools
import json
import sys
import threading
import time
from pathlib import Path

import dlm
import vsync
from tests.trial.records import (
    COUNTER,
    DICTIONARY,
    FACTS,
    ONCE,
    ONCE_PERIOD_S,
    PERIOD_S,
    Recorder,
)

SAMPLE_S = 0.1
RETRY_S = 0.5
TERM_S = 15
JOB_S = 3
WRITE_PAUSE_S = 3
CALL_S = 30


class Application:
    def __init__(self, directory, name, locks):
        self.name = name
        self.record = Recorder(directory, name)
        self.locks = locks

    def repeat(self, task, step):
        while True:
            with self._recording_errors(task):
                step()

    @contextlib.contextmanager
    def _recording_errors(self, task):
        try:
            yield
        except (dlm.DLMError, vsync.VsyncError, TimeoutError) as error:
            self.record(task, "error", kind=type(error).__name__, text=str(error))
            time.sleep(RETRY_S)

    def _watch(self, task, held, seconds):
        """Record the validity of a lock until the time is over or the lock is lost. Return whether it is valid."""
        end = time.monotonic() + seconds
        node, kept, recorded_reason = _node_of(held), held.kept, None
        while True:
            before = time.monotonic()
            try:
                held.check()
                if recorded_reason and not held.wait_valid(0):  # or the block would count as unfinished
                    continue
            except dlm.LockLost as loss:
                if loss.reason != recorded_reason:
                    self.record(task, "invalid", reason=loss.reason, node=node, kept=kept)
                recorded_reason = loss.reason
                if loss.reason != "lease":
                    return False
            else:
                self.record(task, "valid", fence=held.fence, before=before)
                node, kept, recorded_reason = _node_of(held), held.kept, None
            if before >= end:
                return recorded_reason is None
            self.pause(held)

    def pause(self, held):
        """Wait until the lock is to be checked again."""
        time.sleep(SAMPLE_S)

    def _require(self, task, is_finished):
        """The library has reported a success. The verdict has no excuse for this kind of error."""
        if not is_finished:
            self.record(task, "error", kind="UnfinishedWork", text="work that has stopped counts as done")

    def hold(self, name, seconds):
        with self.locks.lock(name) as held:
            is_finished = self._watch(name, held, seconds)
        self._require(name, is_finished)

    def lead(self):
        with self.locks.election("leader", identity=self.name).campaign() as term:
            is_finished = self._watch("leader", term.held, TERM_S)
        self._require("leader", is_finished)

    def offer_job(self, facts):
        time.sleep(JOB_S)
        now = time.monotonic()
        period = int(now // PERIOD_S)
        results = []

        def job(held):
            self.record("job", "run", period=period)
            results.append(self._watch("job", held, JOB_S))

        has_run = facts.once_per("job", PERIOD_S, job, clock=lambda: now)
        self._require("job", all(results))
        self.record("job", "offered", period=period, has_run=has_run)

    def offer_once(self, facts):
        time.sleep(JOB_S)
        now = time.monotonic()

        def job(held):
            self.record(ONCE, "began", period=int(now // ONCE_PERIOD_S))

        facts.once_per(ONCE, ONCE_PERIOD_S, job, clock=lambda: now, timeout=CALL_S, at_most_once=True)
        self.record(ONCE, "answered")

    def count(self, facts):
        with facts.counter(COUNTER) as counter:
            while True:
                with self._recording_errors(COUNTER):
                    before = time.monotonic()
                    self.record(COUNTER, "added", value=counter.add(timeout=CALL_S), before=before)
                time.sleep(WRITE_PAUSE_S)

    def replicate(self, name):
        with vsync.connect() as client, vsync.ReplicatedDict(client, name, permissions=0o666) as counters:
            while True:
                with self._recording_errors(name):
                    self.increment(name, counters)
                time.sleep(WRITE_PAUSE_S)

    def increment(self, name, counters):
        """Each write builds on a recorded read, so it cannot hide the loss of the previous write."""
        before = time.monotonic()
        values = counters.copy(timeout=CALL_S)
        self.record(name, "read", values=values, before=before, generation=counters.generation)
        value = values.get(self.name, 0) + 1
        if counters.compare_and_set(self.name, values.get(self.name, vsync.MISSING), value, timeout=CALL_S):
            self.record(name, "written", value=value)


def _node_of(held):
    return held._session.channel.welcome["node"]["name"]


def main(directory, name, is_old, holds):
    """``holds`` has for each lock the time for which the program keeps a grant."""
    assert Path(dlm.__file__).is_relative_to(directory) == is_old, f"the wrong library: {dlm.__file__}"
    application = Application(Path(directory), name, dlm.Client(name=name))
    steps = {lock: functools.partial(application.hold, lock, seconds) for lock, seconds in holds.items()}
    steps |= {"leader": application.lead, DICTIONARY: functools.partial(application.replicate, DICTIONARY)}
    facts = dlm.Client(name=name, space=FACTS, create=False)
    with_facts = {"job": application.offer_job, ONCE: application.offer_once, COUNTER: application.count}
    steps |= {task: functools.partial(step, facts) for task, step in with_facts.items()}
    for task, step in steps.items():
        threading.Thread(target=application.repeat, args=(task, step)).start()
    threading.Event().wait()


if __name__ == "__main__":
    main(*json.loads(sys.argv[1]))
