"""Proof that a test notices a bug: the test runs again with a mutant, and must fail then."""

from __future__ import annotations

import functools
import inspect

import pytest

from tests.lab.mutant import Mutant
from vsync.testing.evs_views import Violation

__all__ = ["IN_TESTS", "case_id", "fails_with", "named", "reverted"]

IN_TESTS: list[Mutant] = []  #: of the test files that have been imported


def case_id(mutant: Mutant) -> str:
    """Name the test case that catches a mutant. ``tests/repo/test_mutant_lists.py`` looks for these names."""
    return "mutant:" + mutant.name.replace(" ", "-")


def named(mutants, name: str) -> Mutant:
    (mutant,) = (each for each in mutants if each.name == name)
    return mutant


def reverted(function, old: str, new: str) -> Mutant:
    """Return a mutant that reverts a fix, by replacing ``old`` with ``new`` in the source of ``function``."""
    return Mutant(function.__qualname__, "", (function, old, new))


def fails_with(*mutants: Mutant, raises=(AssertionError, Violation)):
    """Decorate a scripted test: it must pass on the real code, and fail with each of the mutants.

    Fixtures are set up before the mutant is applied.
    """

    IN_TESTS.extend(mutants)

    def decorate(test):
        @functools.wraps(test)
        def run(*args, mutant, **kwargs):
            if mutant is None:
                test(*args, **kwargs)
                return
            with mutant.alive():
                try:
                    test(*args, **kwargs)
                except raises:
                    return
            pytest.fail(f"the test no longer notices this mutant: {mutant.name}")

        extra = inspect.Parameter("mutant", inspect.Parameter.KEYWORD_ONLY)
        run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values(), extra])
        return pytest.mark.parametrize("mutant", [None, *mutants], ids=["real", *map(case_id, mutants)])(run)

    return decorate
