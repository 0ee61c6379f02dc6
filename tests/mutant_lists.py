"""Finds the mutants of all lists in the source, so that a new list needs no registration."""

from importlib import import_module

from tests.effort import ROOT
from tests.lab.mutant import Mutant

__all__ = ["all_mutants"]


def all_mutants():
    found = []
    for path in sorted(ROOT.glob("tests/lab/**/*mutants*.py")):
        for value in vars(import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))).values():
            values = value if isinstance(value, tuple | list) else [value]
            found += [each for each in values if isinstance(each, Mutant)]
    assert len(found) > 130
    return list(dict.fromkeys(found))
