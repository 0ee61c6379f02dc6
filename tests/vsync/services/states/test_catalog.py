"""The condition of a replacement."""

import contextlib

import pytest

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
