"""``LockTimeout`` names the holder."""

import os
import pickle

import pytest

import dlm
from dlm.client.session import refusals
from vsync.errors import RequestFailed


def timeout_of(call, *args, **options):
    with pytest.raises(dlm.LockTimeout) as caught:
        call(*args, **options)
    return caught.value


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """On a busy machine the client would give up before the node's refusal arrives."""
    monkeypatch.setattr("dlm.client.session.core.base_session.GRACE_S", 30)


@pytest.mark.parametrize("node", "ab")
@pytest.mark.parametrize("timeout", [0, 0.2])
def test_a_timeout_names_the_holder(three, name, node, timeout):
    with three.client("a").lock(name) as held:
        error = timeout_of(three.client(node).acquire, name, timeout=timeout)
    (holder,) = error.holders
    assert (holder.fence, holder.mode) == (held.fence, dlm.Mode.EX)
    assert f"; held by process {os.getpid()} (" in str(error)
    assert str(error).endswith(" of node a")
    copy = pickle.loads(pickle.dumps(error))
    assert (str(copy), copy.holders) == (str(error), error.holders)


@pytest.mark.parametrize("node", "ab")
def test_a_multilock_names_the_part_that_is_held(three, name, node):
    with three.client("a").lock(f"{name}/2"):
        error = timeout_of(three.client(node).acquire_all, f"{name}/1", f"{name}/2", timeout=0)
    assert f"; '{name}/2' is held by process" in str(error)


def test_a_conversion_does_not_name_itself(three, name):
    with three.client("a").shared(name) as other, three.client("b").shared(name) as own:
        assert [each.fence for each in timeout_of(own.convert, "EX", 0).holders] == [other.fence]


def test_a_lost_election_names_the_leader(three, name):
    with three.client("a").election(name).campaign() as term:
        error = timeout_of(three.client("b").election(name).campaign, 0)
    assert [each.fence for each in error.holders] == [term.held.fence]


@pytest.mark.parametrize("node", "ab")
@pytest.mark.parametrize("timeout", [0, 0.2])
def test_a_full_semaphore_names_the_holder_of_one_permit(three, name, node, timeout):
    semaphore = three.client("a").semaphore(name, 2)
    with semaphore as first, semaphore as second:
        error = timeout_of(three.client(node).semaphore(name, 2).acquire, timeout)
    (holder,) = error.holders
    assert holder.fence in (first.fence, second.fence)
    assert "; a permit is held by process" in str(error)


def test_a_refusal_may_name_no_holder():
    error = refusals.refusal(RequestFailed("timeout", "not granted in time"), b"x", 1)
    assert (str(error), error.holders) == ("lock 'x' was not granted within 1 s", ())
