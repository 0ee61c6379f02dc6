"""The generator of callers notices when one of the two rules is broken."""

import functools
import logging

import pytest

from dlm.client.session import with_blocks
from dlm.client.session.owners import callers
from dlm.client.session.owners.callers import Caller
from dlm.recipes.lock_object import LockObject
from tests.dlm.client.embedded import single_node
from tests.mutation import fails_with, reverted

pytest.importorskip("greenlet")

from tests.dlm.client.session.owners.generator.programs import HOSTS, KINDS, STYLES, compose
from tests.dlm.client.session.owners.generator.world import check
from tests.lab.mutant import Mutant

pytestmark = pytest.mark.long

#: A block that exits in another task releases the newest acquisition.
NEWEST_ENTRY = Mutant(
    "the newest entry",
    "",
    (with_blocks.pop_entry, "expected[0] if expected and expected[0] in entries else None", "None"),
    (callers.own_acquisition, "caller.is_generator_of(each.caller)", "False"),
    (callers.only_acquisition, "> 1:", "< 0:"),
)

source_of = functools.cache(compose)


@pytest.fixture(scope="module")
def node():
    with single_node() as started:
        yield started


@pytest.fixture(autouse=True)
def quiet(caplog):
    for logger in ("dlm", "vsync"):
        caplog.set_level(logging.ERROR, logger)  # the programs lose locks on purpose


def search(node, *parts, programs, rule):
    """Check the first programs that contain all these parts. Only ``rule`` raises ``AssertionError``."""
    seeds = (seed for seed in range(1, 3000) if all(map(source_of(seed).__contains__, parts)))
    others = []
    for _, seed in zip(range(programs), seeds, strict=False):
        try:
            check(node, seed)
        except AssertionError as error:
            if str(error).startswith(rule):
                raise
            others.append(error)
    if others:
        pytest.fail(str(others[0]))


def test_a_seed_repeats_its_steps(node):
    for seed in range(1, 6):
        assert check(node, seed).steps == check(node, seed).steps


def test_a_few_programs_use_every_host_style_and_kind():
    text = "".join(map(compose, range(150)))
    assert not [word for word in (*HOSTS, *STYLES, *KINDS) if repr(word) not in text]


@fails_with(NEWEST_ENTRY)
def test_it_finds_an_async_block_that_releases_the_permit_of_another_request(node):
    semaphore = "a = resource('a', 'semaphore', is_async=True, is_shared=True)\n\n"
    search(node, semaphore, "a task for each async step", programs=15, rule="foreign release")


@fails_with(reverted(Caller.continues, "continues_task and ", ""))
def test_it_finds_a_task_that_reenters_the_lock_of_another(node):
    lock = "a = resource('a', 'reentrant lock', is_async=False"
    search(node, lock, "run_by('task')", programs=15, rule="exclusion")


@fails_with(reverted(LockObject._due, "lost[0] if lost", "notes[-1] if lost"))
def test_it_finds_the_release_of_a_broken_lock_that_frees_the_next_holder(node):
    lock = "a = resource('a', 'lock', is_async=False, is_shared=True)\n\n"
    search(node, lock, "'acquire elsewhere'", programs=45, rule="foreign release")


@fails_with(reverted(LockObject._due, "[] if self._is_acquirer(me) else notes", "notes"))
def test_it_finds_a_release_too_many_that_frees_the_next_holder(node):
    search(node, "is_shared=True)\n\n", "under_wait_for(", programs=30, rule="foreign release")
