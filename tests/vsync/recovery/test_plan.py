"""What a recovery decides to install."""

import pytest

from vsync.errors import ConfigError
from vsync.recovery.plan import INSTALL, INTACT, KEEP, UNDECIDED, Wishes, make_plan
from vsync.recovery.sources import BACKUP, DISKS, MEMBER, Found, Source, StateCopy, stored_facts
from vsync.services.states.catalog import Catalog
from vsync.services.states.extents import Extent


def source(label, kind, generation, entries):
    copy = StateCopy(
        str(generation), (generation, 1, 1), entries, extent=Extent((generation, 1, 1), entries, entries)
    )
    return Source(label, kind, states={"s": copy}, is_named=kind == BACKUP)


def lost(*others, **fields):
    return Found(source(DISKS, DISKS, 1, 5), list(others), {"states": "why"}, {"s"}, **fields)


def chosen(found, **wishes):
    choice = make_plan(found, Wishes(**wishes)).states["s"]
    return choice.action, choice.source and choice.source.label


def test_the_disks_stay_unless_another_source_has_more():
    assert chosen(lost(source("file", BACKUP, 1, 5))) == (KEEP, DISKS)
    assert chosen(lost(source("file", BACKUP, 1, 6))) == (INSTALL, "file")
    assert chosen(lost(source("n:1", MEMBER, 1, 6)), as_is=True) == (KEEP, DISKS)


def test_a_preference_decides_only_what_cannot_be_ranked():
    assert chosen(lost(source("file", BACKUP, 1, 6)), use=[DISKS]) == (INSTALL, "file")
    found = lost(source("file", BACKUP, 1, 5), source("n:1", MEMBER, 2, 0))
    assert [chosen(found, use=use)[0] for use in ([], [DISKS], ["file"])] == [UNDECIDED, KEEP, INSTALL]


def test_a_state_that_is_not_lost_is_replaced_only_if_it_is_named():
    found = Found(source(DISKS, DISKS, 1, 5), [source("file", BACKUP, 1, 6)], {"facts": "why"})
    assert [chosen(found, states=names)[0] for names in ([], ["s"])] == [INTACT, INSTALL]


def test_a_counter_that_differs_between_lost_disks_and_a_file_waits_for_a_choice_or_a_value():
    key = stored_facts().key_for("counter", "c")
    rows = [stored_facts().counter_row(key, value, None, 7) for value in range(3)]
    disks, file = Source(DISKS, DISKS, facts={key: rows[0]}), Source("file", BACKUP, facts={key: rows[1]})
    found = Found(disks, [file], {"facts": "why"}, has_facts=True)
    plans = [make_plan(found, Wishes(**wishes)) for wishes in ({}, {"use": ["file"]}, {"values": {"c": 2}})]
    assert [(plan.undecided, plan.rows) for plan in plans] == [(1, {}), (0, {key: rows[1]}), (0, {key: rows[2]})]


def test_a_daemon_of_the_last_release_ends_no_loss_beside_a_source_that_it_cannot_compare():
    found = Found(Source(DISKS, DISKS), [source("n:1", MEMBER, 1, 6)], {"states": "why"}, is_older=True)
    with pytest.raises(ConfigError, match="--as-is"):
        make_plan(found, Wishes())
    assert make_plan(found, Wishes(as_is=True)).has_work


@pytest.mark.parametrize(
    ("cluster", "wishes", "action"),
    [
        ("own/1", {}, INSTALL), ("own/2", {}, UNDECIDED), ("own/2", {"use": [DISKS]}, UNDECIDED),
        ("own/2", {"use": ["file"]}, INSTALL), ("own/2", {"everything": True}, INSTALL),
        ("other/2", {"everything": True}, UNDECIDED),
    ],
)  # fmt: skip
def test_what_only_a_file_of_another_cluster_has_waits_for_a_choice(cluster, wishes, action):
    key, file, catalog = stored_facts().key_for("counter", "c"), source("file", BACKUP, 1, 5), Catalog({})
    file.cluster, file.facts = cluster, {key: stored_facts().counter_row(key, 1, None, 7)}
    catalog.begin_view(2, "disks_lost")
    losses = {"states": "why", "facts": "why"}
    found = Found(Source(DISKS, DISKS, "own/1"), [file], losses, catalog=catalog, has_facts=True)
    plan = make_plan(found, Wishes(**wishes))
    assert plan.states["s"].action == plan.facts[key].action == action
