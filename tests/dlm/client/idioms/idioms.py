"""The ways in which programs hold, watch, wait for and give up a lock, for threads and commands.

Each function is a program of its own, with its own client.
"""

import contextlib
import logging
import subprocess
import threading
import time

import dlm
from tests.dlm.client.idioms.run import BUSY_S, CUES, LIMIT_S, PERIOD_S, Kind, idiom

POLL_S = 0.2


def work_while_valid(run, held):
    for _ in run.steps(held):
        if not held.valid:
            return


def work_until_lost(run, held):
    for seconds in run.steps(held):
        if held.lost.wait(seconds):
            return


def work_after(run, held, precaution):
    for _ in run.steps(held):
        precaution()


def finish_in_one_step(run, held):
    next(run.steps(held))
    run.is_finished = True


def release_if_finished(run, held):
    if run.is_finished:
        held.release()


# -- a block or a job that abandons its work


@idiom(Kind.STOPS)
def block_checks(run):
    with run.locks.lock(run.name) as held:
        work_after(run, held, held.check)


@idiom(Kind.STOPS)
def block_waits_for_loss(run):
    with run.locks.lock(run.name) as held:
        work_until_lost(run, held)


@idiom(Kind.STOPS)
def block_stops_and_cleans_up(run):
    with run.locks.lock(run.name) as held:
        work_while_valid(run, held)
        run.rest()


@idiom(Kind.STOPS)
def block_tests_suspended(run):
    with run.locks.lock(run.name) as held:
        for _ in run.steps(held):
            if held.suspended or held.lost:
                break
        run.rest()


@idiom(Kind.STOPS)
def block_with_watchdog(run):
    with run.locks.lock(run.name) as held:
        stop = threading.Event()
        threading.Thread(target=lambda: held.lost.wait() and stop.set()).start()
        for seconds in run.steps(held):
            if stop.wait(seconds):
                break
        run.rest()


@idiom(Kind.STOPS)
def block_with_health_endpoint(run):
    with run.locks.lock(run.name) as held:
        work_while_valid(run, held)
        run.rest()
        run.elsewhere(lambda: held.valid)


@idiom(Kind.STOPS)
def block_stops_and_logs(run):
    with run.locks.lock(run.name) as held:
        work_while_valid(run, held)
        run.rest()
        logging.debug("the work has ended: %s", held.lost.reason)


@idiom(Kind.STOPS, is_covered=False)
def block_with_callback(run):
    stop = threading.Event()
    with run.locks.lock(run.name, on_lost=lambda held, reason: stop.set()) as held:
        for seconds in run.steps(held):
            if stop.wait(seconds):
                break
        run.rest()


@idiom(Kind.STOPS)
def block_of_handle(run):
    with run.locks.acquire(run.name) as held:
        work_while_valid(run, held)
        run.rest()


@idiom(Kind.STOPS)
def block_shared(run):
    with run.locks.shared(run.name) as held:
        work_while_valid(run, held)
        run.rest()


@idiom(Kind.STOPS)
def block_reentrant(run):
    with run.locks.lock(run.name, reentrant=True), run.locks.lock(run.name, reentrant=True) as held:
        work_while_valid(run, held)
        run.rest()


@idiom(Kind.STOPS)
def block_inside_stored_lock(run):
    lock = run.locks.lock(run.name, reentrant=True)
    outer = lock.acquire()
    try:
        with lock.acquire() as held:
            work_while_valid(run, held)
            run.rest()
    finally:
        with contextlib.suppress(dlm.LockLost):  # the inner block must raise by itself
            outer.release()


@idiom(Kind.STOPS)
def block_kept(run):
    with run.locks.lock(run.name, keep=True) as held:
        work_until_lost(run, held)
        run.rest()


@idiom(Kind.STOPS)
def block_of_all(run):
    with run.locks.all(run.name, f"{run.name}+") as held:
        work_while_valid(run, held)
        run.rest()


@idiom(Kind.STOPS)
def permit_checks(run):
    with run.locks.semaphore(run.name, 1) as permit:
        work_after(run, permit, permit.check)


@idiom(Kind.STOPS)
def permit_stops(run):
    with run.locks.semaphore(run.name, 1) as permit:
        work_while_valid(run, permit)
        run.rest()


@idiom(Kind.STOPS, is_covered=False)
def term_checks(run):
    with run.locks.election(run.name).campaign() as term:
        work_after(run, term, term.check)


@idiom(Kind.STOPS)
def job_checks(run):
    run.locks.once_per(run.name, PERIOD_S, lambda held: work_after(run, held, held.check))


@idiom(Kind.STOPS)
def job_waits_for_loss(run):
    def job(held):
        work_until_lost(run, held)
        run.awaits_repair = True  # the library may do so

    run.locks.once_per(run.name, PERIOD_S, job)


@idiom(Kind.STOPS)
def job_stops_and_cleans_up(run):
    def job(held):
        work_while_valid(run, held)
        run.rest()
        logging.debug("the job has ended: %s", held.lost.reason)

    run.locks.once_per(run.name, PERIOD_S, job)


@idiom(Kind.STOPS)
def stored_stops_and_releases(run):
    work_while_valid(run, held := run.locks.acquire(run.name))
    run.rest()
    held.release()


# -- a stored handle whose program abandons its work


@idiom(Kind.GIVES_UP)
def stored_checks(run):
    held = run.locks.acquire(run.name)
    work_after(run, held, held.check)
    held.release()


@idiom(Kind.GIVES_UP)
def stored_releases(run):
    held = run.locks.try_lock(run.name)
    work_while_valid(run, held)
    with contextlib.suppress(dlm.LockLost):
        held.release()


@idiom(Kind.GIVES_UP)
def stored_drops(run):
    held = run.locks.acquire(run.name)
    work_while_valid(run, held)
    release_if_finished(run, held)
    run.held = None


@idiom(Kind.GIVES_UP, is_covered=False)
def stored_with_callback(run):
    stop = threading.Event()
    held = run.locks.acquire(run.name, on_lost=lambda held, reason: stop.set())
    for seconds in run.steps(held):
        if stop.wait(seconds):
            return
    held.release()


@idiom(Kind.FORGETS)
def stored_waits_for_loss(run):
    work_until_lost(run, held := run.locks.acquire(run.name))
    release_if_finished(run, held)


@idiom(Kind.FORGETS)
def stored_all(run):
    work_while_valid(run, held := run.locks.acquire_all(run.name, f"{run.name}+"))
    release_if_finished(run, held)


@idiom(Kind.FORGETS)
def stored_permit(run):
    work_while_valid(run, permit := run.locks.semaphore(run.name, 1).acquire())
    release_if_finished(run, permit)


@idiom(Kind.WATCHES)
def stored_with_health_endpoint(run):
    work_while_valid(run, held := run.locks.acquire(run.name))
    run.rest()
    run.elsewhere(lambda: held.valid)
    release_if_finished(run, held)


# -- programs that start over


@idiom(Kind.RETRIES)
def retry_of_block(run):
    while not run.is_finished:
        with contextlib.suppress(dlm.LockLost), run.locks.lock(run.name) as held:
            work_until_lost(run, held)
            run.rest()


def start_over(run, client):
    work_while_valid(run, held := run.locks.acquire(run.name))
    release_if_finished(run, held)
    run.rest()
    if not run.is_finished:
        locks = client()
        try:
            again = locks.acquire(run.name, timeout=BUSY_S)
        except dlm.LockTimeout:  # the machine may be busy, but a single attempt fails only if the node refuses it
            again = locks.acquire(run.name, timeout=0)
        with again:
            work_while_valid(run, again)


@idiom(Kind.RETRIES)
def retry_with_same_client(run):
    start_over(run, lambda: run.locks)


@idiom(Kind.RETRIES)
def retry_with_new_client(run):
    start_over(run, run.connect)


@idiom(Kind.RETRIES, is_covered=False)
def term_until_lost(run):
    for term in run.locks.election(run.name):
        work_until_lost(run, term)
        if run.is_finished:
            break
        run.rest()


@idiom(Kind.RETRIES, is_covered=False)
def term_until_ending(run):
    election = run.locks.election(run.name)
    for term in election:
        for seconds in run.steps(term):
            if term.ending.wait(seconds):
                break
        else:
            election.stop()
        run.rest()


# -- programs that wait for their lock, or notice nothing


@idiom(Kind.WAITS)
def block_waits(run):
    with run.locks.lock(run.name) as held:
        work_after(run, held, held.wait_valid)


@idiom(Kind.WAITS)
def block_catches_and_waits(run):
    with run.locks.lock(run.name) as held:
        for _ in run.steps(held):
            try:
                held.check()
            except dlm.LockSuspended:
                held.wait_valid()


@idiom(Kind.WAITS)
def block_never_looks(run):
    with run.locks.lock(run.name) as held:
        work_after(run, held, lambda: (repr(held), held.fence))


@idiom(Kind.WAITS)
def stored_waits(run):
    held = run.locks.acquire(run.name)
    work_after(run, held, held.wait_valid)
    held.release()


@idiom(Kind.WAITS)
def stored_sleeps_and_waits(run):
    held = run.locks.acquire(run.name)
    for _ in run.steps(held):
        if held.suspended:
            run.rest()
        held.wait_valid()
    held.release()


@idiom(Kind.WAITS)
def permit_waits(run):
    with run.locks.semaphore(run.name, 1) as permit:
        work_after(run, permit, permit.held.wait_valid)


@idiom(Kind.WAITS)
def job_waits(run):
    run.locks.once_per(run.name, PERIOD_S, lambda held: work_after(run, held, held.wait_valid))


@idiom(Kind.WAITS)
def job_never_looks(run):
    run.locks.once_per(run.name, PERIOD_S, lambda held: work_after(run, held, lambda: None))


@idiom(Kind.WAITS)
def job_ends_during_fault(run):
    run.locks.once_per(run.name, PERIOD_S, lambda held: finish_in_one_step(run, held))


# -- programs that finish their work regardless


def poll(run, held):
    while not held.valid and held.lost.reason in (None, "lease"):
        run.awaits_repair = True
        time.sleep(POLL_S)
    held.check()


@idiom(Kind.FINISHES)
def block_polls(run):
    with run.locks.lock(run.name) as held:
        work_after(run, held, lambda: poll(run, held))


@idiom(Kind.FINISHES)
def stored_polls(run):
    held = run.locks.acquire(run.name)
    work_after(run, held, lambda: poll(run, held))
    held.release()


@idiom(Kind.FINISHES)
def block_only_logs(run):
    with run.locks.lock(run.name) as held:
        steps = run.steps(held)
        next(steps)
        logging.debug("valid: %s", held.valid)
        list(steps)


@idiom(Kind.FINISHES)
def block_ends_during_fault(run):
    with run.locks.lock(run.name) as held:
        finish_in_one_step(run, held)


# -- commands


def command(run, *options):
    words = ["dlm", "run", *options, run.name, "--", "sh", "-c", "echo; read line"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        assert process.stdout.readline()
        run.attempts = 1
        CUES["fault"].wait()
        if not CUES["outage"].is_set():
            run.rest()
            with contextlib.suppress(BrokenPipeError):
                process.stdin.write(b"\n")
        code = process.wait(LIMIT_S)
    run.is_finished, run.error = code == 0, f"exit {code}" if code else ""


@idiom(Kind.STOPS)
def command_runs(run):
    command(run)


@idiom(Kind.STOPS)
def job_of_command(run):
    command(run, "--once-per", f"{PERIOD_S}s")
