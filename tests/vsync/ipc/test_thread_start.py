"""No thread is still starting when the interpreter finalizes."""

import os
import subprocess
import sys
import textwrap
import threading

import pytest

from tests.waiting import until
from vsync.flows.threads import ThreadDriver
from vsync.ipc import thread_start

#: ``_thread.start_new_thread`` is replaced by one whose threads are late, and which looks like the original. The
#: program also runs as if its Python were affected, so that all versions test the same.
HEAD = """
import _thread, atexit, os, sys, threading, time, types
real_start = _thread.start_new_thread

def start_late(function, arguments):
    def run():
        time.sleep(0.3)
        os.write(1, b"running ")
        function(*arguments)
    os.write(1, b"created ")
    return real_start(run, ())

def load():
    from vsync.ipc import thread_start
    if not thread_start.IS_AFFECTED:
        atexit.register(thread_start._ExitWait())
    thread_start.EXIT_WAIT_S = 600
    thread_start._thread = types.SimpleNamespace(start_new_thread=start_late)
    thread_start.BuiltinFunctionType = types.FunctionType
    return thread_start
"""


def output_of(program, **env):
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, env=os.environ | env, capture_output=True, text=True, timeout=90)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


def events_of(program):
    return output_of(HEAD + textwrap.dedent(program))


@pytest.mark.parametrize(
    "program",
    [
        pytest.param("load().start_thread(int)", id="main"),
        pytest.param("atexit.register(lambda: module.start_thread(int)); module = load()", id="atexit"),
        pytest.param("atexit.register(lambda: load().start_thread(int))", id="import at exit"),
        pytest.param(
            "Last = type('Last', (), {'__del__': lambda _, start=load().start_thread: start(int)})\n"
            "atexit.register(id, Last())",
            id="destructor of a callback",
        ),
    ][: None if sys.version_info < (3, 12) else 1],  # later versions refuse new threads at the exit
)
def test_the_exit_waits_for_a_thread_that_starts_late(program):
    assert events_of(program) == ["created", "running"]


def test_the_exit_waits_for_a_thread_that_a_daemon_thread_is_starting():
    assert events_of("""
        load()
        late = threading.Thread(daemon=True)
        late._bootstrap = lambda run=late._bootstrap: (time.sleep(0.3), os.write(1, b"running"), run())
        threading.Thread(target=late.start, daemon=True).start()
        while late not in threading.enumerate():
            time.sleep(0.001)
    """) == ["running"]


def test_a_destructor_starts_no_thread_during_the_finalization():
    assert events_of("""
        class Last:
            def __del__(self, start=load().start_thread, write=os.write):
                start(int)
                write(1, b"finalizing")
        last = Last()
        last.cycle = last
        import gc; gc.collect(); gc.set_threshold(10**9)
        del last
    """) == ["finalizing"]


def test_a_forked_child_does_not_wait_for_the_threads_of_its_parent():
    assert events_of("""
        import warnings; warnings.simplefilter("ignore")
        load().start_thread(int)
        if os.fork():
            assert os.wait()[1] == 0
    """) == ["created", "running"]


def test_a_thread_that_cannot_be_created_is_not_awaited(monkeypatch):
    def refuse(function, arguments):
        refused.append(function)
        raise RuntimeError("can't start new thread")

    refused = []
    with monkeypatch.context() as patch, pytest.raises(RuntimeError):
        patch.setattr(thread_start._thread, "start_new_thread", refuse)
        thread_start.start_thread(int)
    assert not thread_start._starting.intersection(refused)


def test_a_program_that_starts_a_thread_as_it_exits_does_not_crash():
    """On one CPU, a new batch thread is usually late. With the debug allocator, a use of freed memory crashes."""
    program = """
import faulthandler, os
from vsync.ipc.thread_start import start_thread
faulthandler.enable()
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
for _ in range(5):
    start_thread(int)
"""
    for _ in range(5):
        output_of(program, PYTHONMALLOC="debug")


@pytest.mark.parametrize(
    "module", ["vsync.client.client", "vsync.client.aio", "vsync.runtime.node", "vsync.daemon"]
)
@pytest.mark.long(except_every=3)
def test_clients_and_nodes_load_the_protection(module):
    assert output_of(f"import sys, {module}; print('{thread_start.__name__}' in sys.modules)") == ["True"]


@pytest.mark.parametrize("start", [thread_start.start_thread, lambda chore: ThreadDriver().later(chore)])
def test_work_that_asks_for_its_thread_leaves_none_listed(start):
    """Logging and ``Thread.join`` do that."""
    seen = []
    start(lambda: seen.append(threading.current_thread()))
    until(lambda: seen and seen[0] not in threading.enumerate(), "the thread is forgotten")
