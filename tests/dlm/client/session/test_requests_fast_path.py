"""The fast path of ``acquire`` does what the general path does."""

import contextlib
import random
import subprocess
import sys
import threading

import pytest

import dlm
from dlm.client.session import requests
from dlm.client.session.requests import LockRequest
from tests.dlm.client.fakes import FakeChannel
from tests.effort import FRESH_SEED
from tests.mutation import fails_with, reverted
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.errors import RequestFailed
from vsync.flows.deadline import CLOCK
from vsync.service import SharedMemory

CALLERS = ("dlm.client.session.lock_client", "dlm.client.client", "dlm.recipes.lock_object")
FIELDS = ("name", "space", "mode", "fence", "_generation", "value", "value_valid", "valid", "_lost_reason")


def general_path_only(kind, session, claims, name, mode, timeout, cache):
    return requests.take_cached(kind, session, claims, name, mode, cache)


class Play:
    """Random calls against a scripted node. ``log`` has everything that the program and the node can see."""

    def __init__(self, seed):
        self.chance, self.log, self.held, self.channel = random.Random(seed), [], [], FakeChannel()
        self.channel.shared = SharedMemory()
        self.channel.script |= {"lock": self.reply, "space_create": lambda args: {}}
        self.client = dlm.Client._over(self.channel, clock_us=lambda: self.channel.now)
        self.clients = [self.client, self.client.space("other")]

    def reply(self, args):
        channel, event = self.channel, self.chance.randrange(12)
        if event == 0:
            return RequestFailed(self.chance.choice(["timeout", "again", "invalid", "no_space"]), "refused")
        if event == 1:
            channel.push("lost", h=args["h"], reason="broken")
        elif event == 2:
            channel.push("space_lost", space=args["space"], reason="released")
        elif event == 3:
            channel.page = channel.page[0] + 1, channel.page[1]
        grant = channel.grant(args) | {"value": self.chance.choice([b"", b"", b"v"]), "fences": 4}
        if event == 4:
            channel.page = channel.page[0] + 1, channel.page[1]  # an eviction follows the grant
        if "cache" in args:
            dlm.protocol.idle_page.offer(channel.shared, args["h"])
        return grant

    def step(self):
        chance = self.chance
        client, name, mode = chance.choice(self.clients), chance.choice("abc"), chance.choice(list(dlm.Mode))
        mode = chance.choice([mode, dlm.Mode.EX])
        options = {"timeout": chance.choice([None, 0, 2.5, 30]), "cache": chance.choice([None, None, True, False])}
        with client.transaction(7) if chance.random() < 0.1 else contextlib.nullcontext():
            match chance.randrange(5):
                case 0:
                    self.held.append(self.note(client.acquire(name, mode, **options)))
                case 1:
                    self.held.append(self.note(client.lock(name, mode, **options).acquire()))
                case 2:
                    with client.lock(name, mode, reentrant=chance.random() < 0.3, **options) as held:
                        self.note(held)
                case _ if self.held:
                    self.held.pop(chance.randrange(len(self.held))).release()

    def note(self, held):
        note, entry = held._session.registered[held._serial], held._record.entry
        cached = entry and (entry.fence, entry.given, entry.generation, entry.ending)
        self.log.append([getattr(held, field) for field in FIELDS] + [note.holder, note.relied_on, cached])
        return held

    def run(self):
        token = CLOCK.set(lambda: 1000.0)
        try:
            for _ in range(150):
                try:
                    self.step()
                except dlm.DLMError as error:
                    self.log.append((type(error), str(error)))
                self.log.append(
                    (self.client._latest_session.generation, sorted(self.client._latest_session.registered))
                )
        finally:
            CLOCK.reset(token)
            self.client.close()
        return self.log, self.channel.sent


def in_new_thread(function):
    """Only owners outside the main thread track their locks."""
    results = []
    thread = threading.Thread(target=lambda: results.append(function()))
    thread.start()
    thread.join()
    return results[0]


@fails_with(
    reverted(requests._accept_grant, " or record.check() is not None", ""),
    reverted(requests._accept_grant, "record.generation > session.root.generation or ", ""),
)
def test_both_paths_send_and_return_the_same(monkeypatch):
    kinds, real = set(), requests.acquire_plain

    def noted(*args):
        result = real(*args)
        kinds.add(type(result))
        return result

    for seed in (*range(6), *range(FRESH_SEED, FRESH_SEED + 6)):
        outcomes = []
        for path in noted, general_path_only:
            for module in CALLERS:
                monkeypatch.setattr(f"{module}.acquire_plain", path)
            outcomes.append(in_new_thread(lambda seed=seed: Play(seed).run()) if seed % 2 else Play(seed).run())
        assert outcomes[0] == outcomes[1], f"seed {seed}"
    assert kinds == {dlm.Held, LockRequest, type(None)}


@pytest.fixture(scope="module")
def url():
    with LiveCluster(1) as cluster:
        yield cluster.nodes[0].url


@pytest.mark.live
@pytest.mark.parametrize("space", ["default", "other"])
def test_a_lock_with_a_timeout_takes_few_calls_and_does_not_wake_the_reader(url, space):
    calls = []
    with dlm.connect(url, space=space) as locks:
        channel = locks._latest_session.channel
        until(lambda: locks.acquire("warm", cache=False).release() or channel._reply_socket)
        locks.acquire("warm", cache=False).release(wait=True)
        frames = channel._frames_handled
        for number in range(20):
            calls.append([])
            sys.setprofile(lambda frame, event, _: event == "call" and calls[-1].append(frame.f_code.co_qualname))
            try:
                with locks.lock(f"name-{number}", dlm.Mode.PR, timeout=60):
                    pass
            finally:
                sys.setprofile(None)
        assert channel._frames_handled - frames < 5
    assert len(shortest := min(calls, key=len)) <= 57, shortest


PATCHED_LATE = """
import sys, dlm
locks = dlm.connect(sys.argv[1])
while locks._latest_session.channel._reply_socket is None:
    locks.acquire("warm", cache=False).release()
held = locks.acquire("x", cache=False)
import gevent, gevent.monkey
gevent.monkey.patch_all()
direct = locks._latest_session.channel._reply_socket
direct.receive = None  # waiting there would block every greenlet
waiter = gevent.spawn(lambda: locks.acquire("x", timeout=60).release())
gevent.sleep(0.05)
held.release()
waiter.get()
"""


@pytest.mark.live
@pytest.mark.long
def test_greenlets_do_not_wait_on_a_reply_socket_from_before_the_patch(url):
    pytest.importorskip("gevent")
    subprocess.run([sys.executable, "-c", PATCHED_LATE, url], check=True, timeout=120)
