"""A loop over an election pauses after terms that end immediately."""

import asyncio

import pytest

import dlm
from tests.dlm.client.fakes import InThread
from tests.waiting import until
from vsync.flows.deadline import CLOCK

LONG_S = 30
both = pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])


class Candidate:
    """Leads with a body that returns immediately, and stops after ``limit`` terms."""

    def __init__(self, cluster, kind, name, limit=None):
        self.client, self.terms, self._limit = kind(cluster.url()), [], limit
        self.election = self.client.election(name)
        self.thread = InThread(self._loop if kind is dlm.Client else lambda: asyncio.run(self._async_loop()))

    def _lead(self, term):
        self.terms.append(term)
        if len(self.terms) == self._limit:
            self.election.stop()

    def _loop(self):
        CLOCK.set(lambda: 1.0)  # terms take no time, however slow the machine is
        self.resign = self.election.resign
        for term in self.election:
            self._lead(term)
        self.client.close()

    async def _async_loop(self):
        CLOCK.set(lambda: 1.0)
        loop = asyncio.get_running_loop()
        self.resign = lambda: loop.call_soon_threadsafe(lambda: self.election.resign().close())
        async for term in self.election:
            self._lead(term)
        await self.client.close()


def reports(caplog):
    return [text for text in caplog.messages if "terms end immediately" in text]


@both
@pytest.mark.parametrize("ending", ["stop", "resign"])
def test_the_pause_delays_neither_a_rival_nor_the_exit(cluster, name, caplog, monkeypatch, kind, ending):
    monkeypatch.setattr("dlm.recipes.election.SHORT_TERM_S", 3600)
    candidate = Candidate(cluster, kind, name)
    until(lambda: reports(caplog))
    rival = cluster.connect().election(name)
    with rival.campaign(LONG_S):
        assert not rival.candidates()
    candidate.election.stop() if ending == "stop" else candidate.resign()
    candidate.thread.outcome()
    assert len(candidate.terms) == 2  # the first short term caused no pause


@both
def test_the_loop_continues_after_each_pause_and_warns_once(cluster, name, caplog, monkeypatch, kind):
    monkeypatch.setattr("dlm.recipes.election.SHORT_TERM_S", 0.01)
    candidate = Candidate(cluster, kind, name, limit=6)
    candidate.thread.outcome()
    assert len(candidate.terms) == 6
    assert len(reports(caplog)) == 1


@both
def test_long_terms_cause_no_pause(cluster, name, caplog, monkeypatch, kind):
    monkeypatch.setattr("dlm.recipes.election.SHORT_TERM_S", 0)
    Candidate(cluster, kind, name, limit=4).thread.outcome()
    assert not reports(caplog)
