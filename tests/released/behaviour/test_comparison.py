"""Programs of every release see in a fault what they saw with that release, unless a reason is listed."""

import pytest

from tests.effort import ROOT
from tests.released.behaviour.differences import DIFFERENCES, objections
from tests.released.behaviour.expectations import violations
from tests.released.behaviour.faults import FAULTS, TODAY, Outcome, outcomes
from tests.released.behaviour.run import IDIOMS
from tests.released.cluster import RELEASES


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@pytest.mark.parametrize("fault", FAULTS)
def test_each_idiom_has_the_right_outcome_and_each_difference_a_reason(fault, installed, today):
    seen = outcomes(fault, {release.name: installed(release) for release in RELEASES} | {TODAY: today})
    problems = []
    for title, idiom in IDIOMS.items():
        now = seen[TODAY, title]
        problems += [f"{title}: '{now}', but {rule}" for rule in violations(title, fault, now)]
        for release in RELEASES[idiom.since :]:
            then = seen[release.name, title]
            texts = objections(release.name, fault, title, then, now)
            problems += [f"{title}: '{then}' with {release.name}, and now '{now}', but {text}" for text in texts]
    assert not problems, "\n".join(problems)


def test_the_table_names_what_exists_and_quotes_the_changelog():
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text("utf-8").split())
    for difference in DIFFERENCES:
        assert difference.changelog in changelog
        assert set(difference.idioms) <= set(IDIOMS)
        for faults, releases in difference.cases.items():
            assert set(faults.split()) <= set(FAULTS)
            assert set(releases) <= {release.name for release in RELEASES}


def test_an_unlisted_difference_and_a_listed_one_that_does_not_occur_are_noticed():
    silent, told = Outcome("stopped", "", "free", False), Outcome("stopped", "LockLost", "free", False)
    assert not list(objections("62f31b4c", "crash", "permit_stops", silent, told))
    assert list(objections("74ccb8c2", "crash", "permit_stops", silent, told))
    assert list(objections("62f31b4c", "crash", "permit_stops", told, told))
