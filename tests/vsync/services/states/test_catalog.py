"""The condition of a replacement, and the usage of each user."""

import contextlib

import pytest

from tests.dlm.turns import turns_of
from tests.vsync.core.counted_cores import USER, stored_states
from vsync.errors import RequestFailed
from vsync.services.states import messages
from vsync.services.states.catalog import Catalog
from vsync.services.states.messages import NOWHERE, Message


@pytest.mark.parametrize("saved", [0, 1])
def test_only_a_write_that_was_not_saved_prevents_a_replacement(saved):
    """A verdict follows the last write of a busy state, although further writes wait."""

    def apply(kind, *fields):
        catalog.apply(Message((1, 1), 1, kind, "s", fields), next(places))

    catalog, places, access = Catalog({}), ((1, 1, each) for each in range(9)), (0, 0, 0o600)
    apply(messages.CLAIM, NOWHERE, 0, b"a", b"", (1, 1), access)
    apply(messages.BEGIN, b"a", 0, 0, 0, NOWHERE, False, False, "")
    generation = catalog.states["s"].generation
    apply(messages.WRITE, generation, b"writer", 1, 0, 0, [b"x"])
    apply(messages.CLAIM, generation, 0, b"b", b"", (1, 1), access)
    apply(messages.VERDICT, generation, 1, 1, (), "")
    fields = (generation, saved), (7, 8, 0o660), b"b", 0, 0, 0, NOWHERE, True, True, ""
    with contextlib.nullcontext() if saved else pytest.raises(RequestFailed):
        apply(messages.REPLACE, *fields)
    assert catalog.states["s"].access == ((7, 8, 0o660) if saved else access)


def create(catalog, name, uid=USER):
    for kind, *fields in [
        (messages.CLAIM, NOWHERE, 0, b"a", b"", (1, 1), (uid, 0, 0o600)),
        (messages.PIECE, b"a", 0, b"12345"),
        (messages.BEGIN, b"a", 1, 0, 0, NOWHERE, False, False, ""),
    ]:
        catalog.apply(Message((9, 1), 1, kind, name, fields), (9, 1, len(catalog.rows) + kind))
        catalog.usage(uid)


def test_creating_a_state_does_not_depend_on_the_number_of_states():
    def work(states):
        catalog = Catalog(stored_states(states, range(0)).rows)
        assert catalog.usage(USER) == (states, 0)
        return turns_of(lambda: (create(catalog, "new"), True))

    assert work(10) == work(100)


def test_the_usage_follows_a_state_to_its_new_owner_and_to_its_end():
    catalog = Catalog({})
    create(catalog, "s")
    generation = catalog.states["s"].generation
    assert (catalog.usage(USER), catalog.usage(7)) == ((1, 5), (0, 0))
    catalog.apply(Message((9, 1), 1, messages.SET_ACCESS, "s", (generation, (7, 7, 0o600))), (9, 1, 20))
    assert (catalog.usage(USER), catalog.usage(7)) == ((0, 0), (1, 5))
    catalog.apply(Message((9, 1), 1, messages.DELETE, "s", (generation, NOWHERE, False)), (9, 1, 21))
    assert catalog.usage(7) == (0, 0)
