"""The examples of the manual run as they are printed, each by itself, beside ``vsync demo --keep``."""

import inspect
import json
import os
import re
import select
import signal
import subprocess
import sys
import textwrap
import time

import pytest

from docs.tools import api
from tests.repo.examples import check_docstring_example, check_example, kept_demo, running
from tests.repo.pages import MANUAL, PROGRAMS, ROOT, blocks
from tests.waiting import until

DAY_S = 86_400
#: By page and number: the program, and its output if that is shown. Files and tests have tests of their own.
EXAMPLES = {
    f"{page.stem}-{number}": (program, output)
    for page in [*MANUAL, PROGRAMS]
    for number, (program, output) in enumerate(blocks(page, "python"), 1)
    if not program.startswith("#!") and page.name != "pytest.md"
}


@pytest.fixture(scope="module")
def env():
    with kept_demo() as (_, env):
        yield env


def python(name, env, cwd=None):
    return running(sys.executable, "-c", EXAMPLES[name][0], env=env, cwd=cwd)


def shell(script, env):
    return subprocess.run(["sh", "-c", script], env=env, capture_output=True, text=True, timeout=90)


def test_examples_look_like_programs():
    assert len(EXAMPLES) > 20
    assert [name for name, (program, _) in EXAMPLES.items() if "assert " in program] == []


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_runs(name, env, tmp_path):
    check_example(*EXAMPLES[name], env, tmp_path)


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_the_tutorial():
    ((script, _),) = blocks(ROOT / "docs/tutorial.md", "sh")
    with kept_demo() as (nodes, env):
        with python("tutorial-1", env) as backup:
            assert "I hold db" in backup.line()
            with running("sh", "-c", f"{script}wait", env=env):
                until(lambda: "waits for EX on db" in shell("dlm show --why db", env).stdout, "the wait")
                assert re.search(r"\(backup\) of node a holds EX", shell("dlm show --why db", env).stdout)
                backup.send_signal(signal.SIGINT)
                until(lambda: shell("dlm show db", env).returncode == 1, "the end of the command")
        with python("tutorial-1", env) as backup:
            old = int(backup.line().split()[-1])
            os.kill(nodes["a"]["pid"], signal.SIGKILL)
            assert b"LockLost" in backup.communicate(timeout=90)[1]
        env |= {"VSYNC_URL": nodes["b"]["url"]}
        assert int(shell("dlm run db -- sh -c 'echo $DLM_FENCE'", env).stdout) > old
        assert "start vsyncd on a" in " ".join(shell("vsync check", env).stdout.split())


def shows_a_waiter(name, env):
    return bool(json.loads(shell(f"dlm show --json {name}", env).stdout)["lock"]["waiters"])


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_the_leader_survives_an_upgrade_and_not_its_own_end():
    with kept_demo() as (nodes, env), python("programs-1", env) as leader:
        term = leader.line().split()[-1]
        with python("programs-1", env | {"VSYNC_URL": nodes["b"]["url"]}) as second:
            until(lambda: shows_a_waiter("scheduler/leader", env), "a candidate")
            os.kill(nodes["a"]["pid"], signal.SIGTERM)
            until(lambda: shell("vsync status", env).returncode == 4, "the end of the daemon")
            with running("vsyncd", "--config", nodes["a"]["config"], env=env):

                def holders():
                    shown = shell("dlm show --json scheduler/leader", env).stdout
                    return '"parked": true' not in shown and term in shown

                until(holders, "the resumed term")
                assert not select.select([leader.stdout, second.stdout], [], [], 0)[0]
                leader.kill()
                assert int(second.line().split()[-1]) > int(term)


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_the_programs_of_the_rules_outlast_a_crash_of_their_daemon(tmp_path):
    update, lead, job = (f"rules-for-locking-{number}" for number in (1, 3, 4))
    day = time.time() // DAY_S
    with kept_demo() as (nodes, env), python(lead, env) as leader:
        first_term = int(leader.line().split()[-1])
        os.kill(nodes["a"]["pid"], signal.SIGKILL)
        until(lambda: shell("vsync status", env).returncode == 4, "the end of the daemon")
        with (
            python(update, env, tmp_path) as updater,
            python(job, env) as first_job,
            python(job, env) as second_job,
            running("vsyncd", "--config", nodes["a"]["config"], env=env),
        ):
            assert updater.communicate(timeout=90)[0].decode() == EXAMPLES[update][1]
            printed = b"".join(each.communicate(timeout=90)[0] for each in (first_job, second_job))
            assert (first_job.returncode, second_job.returncode) == (0, 0)
            assert printed.count(b"ann") == 1 or time.time() // DAY_S != day
            until(lambda: int(leader.line().split()[-1]) > first_term, "a new term")
            leader.terminate()
            assert leader.wait(90) == 0


def docstring_examples():
    """Yield the program of each ``Example::`` block in a public docstring, and the name that it belongs to."""
    for name, thing in api.PUBLIC.items():
        keys = [key for key in dir(thing) if key == "__init__" or not key.startswith("_")]
        for label, each in [(name, thing), *((f"{name}.{key}", getattr(thing, key, None)) for key in keys)]:
            for block in re.findall(
                r"^Example::\n((?: +.*|\n)+)", inspect.cleandoc(each.__doc__ or ""), re.MULTILINE
            ):
                yield textwrap.dedent(block), label


DOCSTRING_EXAMPLES = dict(docstring_examples())


def test_the_most_used_calls_have_examples():
    assert len(DOCSTRING_EXAMPLES) >= 10


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@pytest.mark.parametrize("program", DOCSTRING_EXAMPLES, ids=DOCSTRING_EXAMPLES.get)
def test_the_example_of_a_docstring_runs(program, env, tmp_path):
    check_docstring_example(program, env, tmp_path)


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_the_wait_of_the_rules_does_no_work_during_a_suspension_and_obeys_sigterm():
    program = EXAMPLES["rules-for-locking-2"][0].replace("shard)\n", "shard, flush=True) or input()\n")
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with (
        kept_demo() as (nodes, env),
        subprocess.Popen([sys.executable, "-c", program], env=env, text=True, **pipes) as worker,
    ):
        try:
            assert worker.stdout.readline() == "indexing shard 0\n"
            os.kill(nodes["a"]["pid"], signal.SIGSTOP)
            free = f"dlm run --url {nodes['b']['url']} --wait 60 reindex -- true"
            assert shell(free, env).returncode == 0
            print(file=worker.stdin, flush=True)
            assert worker.stderr.readline().startswith("wait_valid() has waited for")
            worker.terminate()
            printed, errors = worker.communicate(timeout=90)
            assert (worker.returncode, printed) == (1, "")
            assert "exiting before the work is complete" in errors
        finally:
            os.kill(nodes["a"]["pid"], signal.SIGCONT)
            worker.kill()
