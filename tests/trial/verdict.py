"""Judges the records of a trial while it runs. It reads no clock and no file."""

import bisect
import itertools
import math
from collections import Counter, defaultdict
from typing import NamedTuple

from tests.machines.programs import Span, spans_by_name, two_holders
from tests.trial.records import PERIOD_S, REMOTE, UNCONTENDED

HANG_S = 45  #: several times the lease plus the keep time, for which a failed holder blocks a lock
CALMING_S = 5  #: after a burst, for which calls of the greedy program may still time out
OVERLOAD_FACTOR = 2  #: a burst must make at least so many calls for each grant
RESTART = "restart"  #: the only disturbance that is not a failure
STALL = "stalled"  #: of a majority, so that no node can renew its lease
OUTAGE = "in an outage"  #: of all nodes, for longer than the keep time
FULL_CRASH = "in a crash of all nodes"  #: It ends every lock, but no job record, counter or dictionary.
ANYONE = "any program"
#: The exceptions that the manual announces for a program whose node fails.
FAILURE_ERRORS = {
    "NotConnected", "TimeoutError", "NoQuorum", "LockTimeout", "LockLost", "LockSuspended", "OutcomeUnknown",
}  # fmt: skip


class Program(NamedTuple):
    host: str
    is_old: bool


class Verdict:
    """``report`` is called with the text of each new violation."""

    def __init__(self, report):
        self.violations, self.excused, self.counts = Counter(), Counter(), Counter()
        self.longest_wait_s = 0
        self._report, self._reported = report, set()
        self._programs = {}
        self._progress = {}  # by program and task: the time of the last success
        self._disturbed, self._cause = (), None  # the hosts of the current operation
        self._spans = {}  # by program, lock and fencing token
        self._writes = defaultdict(list)  # by dictionary and program: the time and value of each confirmed write
        self._generations = {}  # by dictionary
        self._running = {}  # by program: the period of its unconfirmed run
        self._finished_periods, self._uncertain_periods = set(), set()
        self._first_period = None
        self._begun_periods = set()  # of the at-most-once job
        self._numbers = set()  # that the counter has returned
        self._highest = [(-math.inf, 0)]  # the time of each confirmed addition, and the highest number until then
        self._down_since = None  # in an outage, until the daemons are started
        self._calm_from = -math.inf  # from when no call of the greedy program may time out
        self._burst = Counter()  # the results of its calls

    def add(self, record):
        getattr(self, f"_on_{record.event}")(record, **record.details)

    def check(self, now):
        """Apply the rules that need more than one record. All records until ``now`` must have been added."""
        self._check_holders()
        if self._down_since is not None:
            return
        self._check_periods(now)
        for (program, task), since in self._progress.items():
            if not self._is_on_failed_host(program):
                self.longest_wait_s = max(self.longest_wait_s, now - since)
                if now - since > HANG_S:
                    self.violation("hang", f"no progress of {program} with {task} since {since:.1f}")

    def idle_since(self, time):
        """Return the programs and tasks that have had no success since this time."""
        return [key for key, last in self._progress.items() if last <= time]

    def violation(self, kind, text):
        if (kind, text) not in self._reported:
            self._reported.add((kind, text))
            self.violations[kind] += 1
            self._report(f"{kind}: {text}")

    def spans(self):
        return self._spans.values()

    # The operator

    def _on_started(self, record, name, host, is_old, tasks):
        self._programs[name] = Program(host, is_old)
        self._progress |= {(name, task): record.time for task in tasks}
        self._progress.setdefault((ANYONE, "leader"), record.time)

    def _on_killed(self, record, name):
        self._progress = {key: last for key, last in self._progress.items() if key[0] != name}
        self._interrupt_run(name)

    def _on_created(self, record):
        self._first_period = int(record.time // PERIOD_S) + 1

    def _on_disturbed(self, record, hosts, cause):
        self._disturbed, self._cause = hosts, cause
        if cause in (OUTAGE, FULL_CRASH):
            self._down_since = record.time

    def _on_starting(self, record):
        """Only the time without daemons is excused. The job's lock can be blocked for one more period."""
        first, last = int(self._down_since // PERIOD_S), int(record.time // PERIOD_S) + 1
        self._uncertain_periods.update(range(first, last + 1))
        self._progress = dict.fromkeys(self._progress, record.time)
        self._down_since = None

    def _on_recovered(self, record):
        self._disturbed, self._cause = (), None

    def _on_violation(self, record, kind, text):
        self.violation(kind, text)

    def _on_counted(self, record, what, number):
        self.counts[what] += number

    @property
    def _failed_hosts(self):
        return () if self._cause == RESTART else self._disturbed

    def _is_on_failed_host(self, name):
        return name != ANYONE and self._programs[name].host in self._failed_hosts

    def _succeeded(self, record):
        for key in ((record.program, record.task), (ANYONE, record.task)):
            if key in self._progress:
                self._progress[key] = record.time

    # Locks and leaders

    def _on_valid(self, record, fence, before):
        """A span includes suspensions, because a lock must not become valid again after another grant."""
        key = record.program, record.task, fence
        if key not in self._spans:
            self._spans[key] = Span(*key, record.time, before)
            self.counts["terms of leaders" if record.task == "leader" else "grants"] += 1
        self._spans[key].last = before
        self._succeeded(record)

    def _check_holders(self):
        for earlier, later in two_holders([self]):
            kind = "two leaders" if later.name == "leader" else "two holders"
            self.violation(kind, f"{earlier.holder} and {later.holder} have {later.name} at {later.first:.3f}")
        for spans in spans_by_name([self]):
            for earlier, later in itertools.pairwise(spans):
                if later.fence <= earlier.fence:
                    self.violation("fencing token", f"that of {later.name} does not rise at {later.first:.3f}")

    def _on_invalid(self, record, reason, node, kept):
        """The excuses are those of "When a lock can be lost" in docs/guarantees.md."""
        what = "lock suspended" if reason == "lease" else f"lock lost ({reason})"
        is_remote = self._programs[record.program].host == REMOTE
        is_uncontended = record.task.startswith(UNCONTENDED)
        if is_uncontended:
            what = f"uncontended {what}"
        if is_uncontended and reason != "lease" and self._cause != FULL_CRASH:
            self.violation("loss without a rival", f"{_where(record)}: {what} at node {node}, {kept=}")
        elif self._is_on_failed_host(record.program):
            self.excused[f"{what} on a host that is {self._cause}"] += 1
        elif self._cause in (OUTAGE, FULL_CRASH):
            self.excused[f"remote {what} {self._cause}"] += 1
        elif node in self._failed_hosts and not kept:
            self.excused[f"ordinary remote {what} at a node that is {self._cause}"] += 1
        elif self._cause == STALL and not kept and (reason == "lease" or is_remote):
            self.excused[f"ordinary {'remote' if is_remote else 'local'} {what} while a majority is stalled"] += 1
        else:
            self.violation("needless loss", f"{_where(record)}: {what} at node {node}, {kept=}")

    def _on_error(self, record, kind, text):
        program = self._programs[record.program]
        may_use_node = program.host in (*self._disturbed, REMOTE)
        if may_use_node and self._failed_hosts and kind in FAILURE_ERRORS:
            side = "remote" if program.host == REMOTE else "local"
            self.excused[f"{kind} in a {side} program while a node is {self._cause}"] += 1
        elif self._cause == STALL and kind in ("LockSuspended", "OutcomeUnknown"):  # the latter: of an addition
            self.excused[f"{kind} in a local program while a majority is stalled"] += 1
        else:
            self.violation("unexpected error", f"{_where(record)}: {kind}: {text}")
        if record.task == "job":
            self._interrupt_run(record.program)

    # The greedy program. A burst is not a disturbance, so it excuses nothing but the timeouts of that program.

    def _on_bursting(self, record):
        self._calm_from, self._burst = math.inf, Counter()

    def _on_calming(self, record):
        self._calm_from, burst = record.time + CALMING_S, self._burst
        grants = burst["old"] + burst["new"]
        if burst["calls"] < OVERLOAD_FACTOR * grants:
            self.violation("no overload", f"{grants} of {burst['calls']} calls were granted by {record.time:.1f}")
        for library in ("old", "new"):  # each has its own user
            if not burst[library]:
                self.violation("hang", f"the {library} library gets no lock in the burst until {record.time:.1f}")
            self.counts[f"grants in greedy bursts, {library} library"] += burst[library]
        self.counts["calls in greedy bursts"] += burst["calls"]

    def _on_tally(self, record, grants, timeouts):
        """In a burst, a call that times out is progress too."""
        is_bursting = self._calm_from == math.inf
        if is_bursting:
            library = "old" if self._programs[record.program].is_old else "new"
            self._burst.update({library: grants, "calls": grants + timeouts})
        if grants or (timeouts and is_bursting):
            self._succeeded(record)
        if timeouts and record.time > self._calm_from:
            self.violation("timeout while calm", f"{_where(record)}: {timeouts} calls")

    def _on_stored(self, record, confirmed, timeouts):
        """Additions and writes do not count as grants, because a library sends many writes as one request."""
        for kind, count in confirmed.items() if self._calm_from == math.inf else ():
            self.counts[f"{kind.replace('_', ' ')}s in greedy bursts"] += count
        if timeouts and record.time > self._calm_from:
            self.violation("timeout while calm", f"{_where(record)}: {timeouts} additions or writes")

    # The periodic job

    def _on_run(self, record, period):
        if period in self._finished_periods:
            self.violation("doubled period", f"the job runs again in period {period}")
        self._running[record.program] = period

    def _on_offered(self, record, period, has_run):
        if has_run:
            if period in self._finished_periods:
                self.violation("doubled period", f"the job runs again in period {period}")
            self._finished_periods.add(self._running.pop(record.program))
            self.counts["runs of the periodic job"] += 1
        self._succeeded(record)

    def _interrupt_run(self, name):
        """The cluster may or may not have recorded such a run, so another run is neither needed nor wrong."""
        if name in self._running:
            self._uncertain_periods.add(self._running.pop(name))
            self.counts["interrupted runs of the periodic job"] += 1

    def _check_periods(self, now):
        if self._first_period is None:
            return
        served = self._finished_periods | self._uncertain_periods | set(self._running.values())
        for period in range(self._first_period, int(now // PERIOD_S) - 1):  # a run may begin one period late
            if period not in served:
                self.violation("skipped period", f"the job has not run in period {period}")

    # The at-most-once job and the counter. No operation excuses anything here.

    def _on_began(self, record, period):
        if period in self._begun_periods:
            self.violation("repeated job", f"{_where(record)}: it has already begun in period {period}")
        self._begun_periods.add(period)
        self.counts["runs of the at-most-once job"] += 1

    def _on_answered(self, record):
        self._succeeded(record)

    def _on_added(self, record, value, before):
        _, confirmed = self._highest[bisect.bisect_left(self._highest, (before,)) - 1]
        if value in self._numbers:
            self.violation("repeated number", f"{_where(record)}: {value}")
        elif value < confirmed:
            self.violation("lost addition", f"{_where(record)}: {value} after {confirmed}")
        self._numbers.add(value)
        latest, highest = self._highest[-1]
        self._highest.append((max(latest, record.time), max(highest, value)))
        self.counts[f"additions, {'old' if self._programs[record.program].is_old else 'new'} library"] += 1
        self._succeeded(record)

    # The dictionaries, in which each program increments a counter of its own. No operation excuses a loss.

    def _on_written(self, record, value):
        self._writes[record.task, record.program].append((record.time, value))
        self.counts[f"confirmed writes, {'old' if self._programs[record.program].is_old else 'new'} library"] += 1
        self._succeeded(record)

    def _on_read(self, record, values, before, generation):
        for (name, writer), writes in self._writes.items():
            if name == record.task and (confirmed := bisect.bisect_left(writes, (before,))):
                _, value = writes[confirmed - 1]
                if values.get(writer, 0) < value:
                    self.violation("lost write", f"{record.program} misses write {value} of {writer} in {name}")
        if generation and generation != self._generations.setdefault(record.task, generation):
            self.violation("lost state", f"{record.task} has the new generation {generation}")


def _where(record):
    return f"{record.task} of {record.program} at {record.time:.3f}"
