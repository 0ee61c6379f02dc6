"""Surveys of replicas: who is asked, who may ask, and their limits."""

from __future__ import annotations

import pytest

from tests.vsync.group_bus import Bus
from vsync.service import Credentials
from vsync.services.groups import replica_survey
from vsync.services.groups.messages import SEND, encode, pack
from vsync.types.views import MEMBER_DATA, REPLICA_DATA


@pytest.fixture
def bus():
    """Node 2 has two replicas of a private group. Only session 7 reports."""
    bus = Bus(2)
    bus.view({1, 2})
    bus.ports[2].do(6, "join_owned", group="g", permissions=0o600)
    bus.settle()
    for session in (7, 8):
        bus.ports[2].do(session, "join_with", group="g", data=MEMBER_DATA)
    bus.ports[2].do(7, "join", group="plain")
    bus.settle()
    bus.ports[2].do(7, "report", group="g", data=b"first")
    assert not bus.queue
    bus.ports[2].pushes.clear()
    return bus


def ask(bus, **args):
    bus.ports[1].do(1, "replicas", **args)
    bus.run()
    bus.ports[2].service.fire(replica_survey.REPLICA_WAIT_US)
    bus.run()
    return bus.ports[1].answers[-1][1]


def reports(reply):
    return [(row.get("report"), row.get("answered")) for row in reply["replicas"]]


def test_the_reply_waits_only_for_replicas_that_can_answer(bus):
    one, two = bus.ports.values()
    one.do(1, "replicas")
    bus.run()
    two.do(7, "report", group="g", data=b"second")
    bus.run()
    assert reports(one.answers[-1][1]) == [(b"second", True), (None, None)]
    assert one.service.next_deadline() is two.service.next_deadline() is None


def test_a_silent_replica_is_asked_once_and_shows_its_last_report(bus):
    assert reports(ask(bus)) == reports(ask(bus)) == [(b"first", False), (None, None)]
    assert bus.ports[2].pushes == [(7, "survey", {"group": "g"})]


def test_surveys_are_limited_and_end_without_a_silent_node(bus):
    one = bus.ports[1]
    for _ in range(replica_survey.MAX_SURVEYS + 1):
        one.do(1, "replicas")
    one.service.fire(one.service.next_deadline())
    refused, *replies = (reply for _, reply in one.answers)
    assert refused == "backpressure"
    assert list(map(reports, replies)) == [[(None, None)] * 2] * replica_survey.MAX_SURVEYS


def test_another_user_sees_no_private_group_and_causes_no_traffic(bus):
    one = bus.ports[1]
    one.service.open(1, Credentials(1, 1000, 1000), 0)
    one.do(1, "replicas")
    assert (one.answers, bus.queue) == ([(1, {"replicas": [], "more": False})], [])


def test_pages_hold_whole_groups(bus, monkeypatch):
    monkeypatch.setattr(replica_survey, "MAX_REPLICAS", 2)
    bus.ports[2].do(7, "join_with", group="f", data=MEMBER_DATA)
    bus.settle()
    pages = ask(bus), ask(bus, after="f")
    assert [(len(page["replicas"]), page["more"]) for page in pages] == [(1, True), (2, False)]


def test_bad_reports_and_messages_change_nothing(bus):
    two = bus.ports[2]
    for session, data, code in ((7, "text", "invalid"), (7, bytes(1025), "invalid"), (9, b"", "not_member")):
        two.do(session, "report", group="g", data=data)
        assert two.answers[-1] == (1, code)
    for data in (b"\xc1", b"\x92", pack(1, 2), pack((1, 100), 99, [])):
        two.submit(encode(SEND, "", 0, (0, data)))
    assert reports(ask(bus))[0] == (b"first", False)


def test_a_group_with_too_many_replicas_to_ask_is_listed_completely(bus, monkeypatch):
    monkeypatch.setattr(replica_survey, "MAX_REPLICAS", 1)
    page = ask(bus)
    assert (reports(page), page["more"]) == ([(b"first", False), (None, None)], False)


def test_a_replica_whose_library_is_too_old_is_refused(bus):
    bus.ports[2].do(7, "join_with", group="old", data=REPLICA_DATA)
    assert bus.ports[2].answers[-1] == (1, "invalid")
