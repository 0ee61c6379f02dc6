"""The nodes keep their bounds for states, whatever a client sends, and a transfer survives lost frames."""

from contextlib import closing
from zlib import crc32

import pytest

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.ring.disks.plan import TIMING
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.plan import MB, Plan
from tests.lab.ring.states.world import World
from vsync.client.membership import Membership
from vsync.ipc.reply import Reply
from vsync.services.states.catalog import TAIL_BYTES
from vsync.services.states.transfer import ROWS, Fetcher, serve
from vsync.store.blocks import Blocks, key_of

NAME, UPLOAD = "raw", b"upload"


class Client:
    """It follows a name without the library, and has claimed its first upload."""

    def __init__(self, world):
        self.world, self.node = world, world.cluster[1]
        self.session = session = world.program_at(self.node).dial()
        self.send(*session.groups.join(session.groups.new_group(Membership, NAME), None, None), service="group")
        world.wait(1)
        assert self.calls("follow", {"writer": b"w"}) == self.calls("claim", {"upload": UPLOAD}) == {"ok"}

    def send(self, verb, args, service="states"):
        self.session.request(service, verb, {"group": NAME, **args}, (reply := Reply()).settle)
        return reply

    def calls(self, verb, *requests):
        """Send them without waiting in between, and return their outcomes."""
        replies = [self.send(verb, args) for args in requests]
        assert self.world.wait(2, lambda: all(reply.done() for reply in replies))
        return {reply.error.code if reply.error else "ok" for reply in replies}

    def create(self, batches):
        begin = {"upload": UPLOAD, "pieces": 0, "extra": 0, "version": 0, "since": (0, 0, 0)}
        assert self.calls("begin", begin) == self.calls("follow", {"writer": b"w"}) == {"ok"}
        for serial in range(1, batches + 1):
            assert self.calls("write", {"serial": serial, "seen": 0, "version": 0, "writes": [b""]}) == {"ok"}

    def judge(self, index):
        verdict = {"index": index, "seen": self.state.index, "raised": list(range(5000)), "text": ""}
        assert self.calls("verdict", verdict) == {"ok"}

    @property
    def state(self):
        return self.node.core.states.log.catalog.states[NAME]


@pytest.fixture
def client():
    """Each user may store 100 kB."""
    with (
        shrunk({MB: 100}),
        closing(World(Plan(Options(1, 3, timing=TIMING, links=LinkOptions(100, 200))))) as world,
    ):
        Episodes(world).mend()
        yield Client(world)


def test_pieces_that_are_sent_ahead_count_for_the_quota(client):
    pieces = [{"upload": UPLOAD, "number": number, "data": bytes(size)} for number, size in enumerate([1, 200_000])]
    assert client.calls("piece", *pieces) == {"ok", "quota"}
    assert client.state.size == 1


def test_a_verdict_on_a_verdict_is_not_stored(client):
    client.create(batches=1)
    for index in 1, 2:
        client.judge(index)
    assert client.state.index == 2


def test_verdicts_do_not_pile_up_in_the_tail(client):
    client.create(batches=3)
    for index in 1, 2, 3:
        client.judge(index)
    assert client.state.index == 6
    assert len(client.state.tail) < TAIL_BYTES


@pytest.mark.parametrize("is_first_alive", [True, False])
def test_rows_arrive_although_frames_are_lost_and_the_donors_have_different_ones(is_first_alive):
    rows = {node: bytes([node]) * 100_000 for node in (1, 2, 3)}
    requests, parts, now, whole, count = [], [], 0, None, 0
    fetcher = Fetcher(rows, lambda to, frame: requests.append((*to, frame)))
    fetcher.fetch(ROWS, 1, now)
    while whole is None and count < 2000:
        if not requests:
            fetcher.fire(now := fetcher.due)
        node, asked = requests.pop()
        if is_first_alive or node != 1 or not asked.offset:
            serve(lambda _, part: parts.append(part), 4, asked, rows[node], crc32(rows[node]), 1400)
        while parts:
            part, count = parts.pop(0), count + 1
            if count % 50:
                whole = whole or fetcher.on_part(part, now)
    assert whole in rows.values()


def test_blocks_that_were_fetched_in_vain_are_lost_with_a_corrupt_file():
    key = key_of((1, 1, 2), b"data")
    blocks = Blocks([key], lambda _: None, lambda _: False)
    blocks.lose([key])
    blocks.need(key)
    assert list(blocks.missing) == [key]
