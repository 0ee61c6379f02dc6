"""Scripts find every ``--json`` field that a release's commands print when they set up or change a cluster."""

import json

import pytest

from tests.released.changes import managed_answers, static_answers
from tests.released.cluster import LAST, THIRD, managed_releases
from tests.released.surface import fields

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]  # nodes restart, move and leave


@pytest.fixture(scope="module")
def answers(today):
    return static_answers(LAST, today) | managed_answers(today)


@managed_releases
@pytest.mark.timeout(400)
def test_scripts_find_every_json_field(release, answers):
    if release == THIRD:  # it has no ``changes.json``
        listed = json.loads((release / "api.json").read_text())["json"]
        before = {name.removesuffix(" (managed)"): listed[name] for name in listed if name.endswith(" (managed)")}
    else:
        before = json.loads((release / "changes.json").read_text())
    assert before
    for command, known in before.items():
        assert set(known) <= fields(answers[command]), command
