"""Programs can name the types that they get, and ``help`` refers only to public classes."""

import inspect
import re

import dlm
import dlm.aio
from docs.tools.api import members

CLASSES = [name for name in dlm.__all__ if inspect.isclass(getattr(dlm, name))]


def test_every_class_that_a_public_call_returns_is_exported():
    returned = set(dlm.aio.__all__)
    for name in CLASSES:
        for member in members(dlm, name).values():
            function = inspect.unwrap(getattr(member, "fget", member))
            for word in re.findall(r"\w+", str(getattr(function, "__annotations__", {}).get("return", ""))):
                kind = getattr(function, "__globals__", {}).get(word)
                if inspect.isclass(kind) and kind.__module__.startswith("dlm."):
                    returned.add(word)
    assert "TermEnd" in returned
    assert returned - set(dlm.__all__) == set()


def test_help_does_not_refer_to_a_base_class():
    assert [name for name in CLASSES if re.search(r"\wBase\b", getattr(dlm, name).__doc__ or "")] == []
