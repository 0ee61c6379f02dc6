"""Hundreds of callers of one recipe, and a count of what they exchange with their nodes."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import msgpack

import dlm
from dlm.client.session.core.base_session import Window
from dlm.client.session.session import Session
from dlm.recipes.former_release import Membership
from tests.waiting import until

SIZE = 200
LONG_S = 120
#: Threads of one ``Client``, tasks of one ``AsyncClient``, and a session for each caller, as in separate processes.
LAYOUTS = ("threads", "tasks", "sessions")


class Traffic:
    """Records the requests of all sessions except ``ignored``, the sizes of their replies, and group events."""

    def __init__(self, monkeypatch):
        self.ignored = set()
        self.verbs, self.reply_sizes, self.group_events = [], [], []
        request, add, on_push = Session.request, Window.add, Membership.on_push

        def count(session, verb, send):
            if session.connection in self.ignored:
                return send()
            self.verbs.append(verb)  # first, because a test may see the request at the node before ``send`` returns
            reply = send()
            reply.then(lambda: self.reply_sizes.append(len(msgpack.packb(reply.result))))
            return reply

        def counted_request(session, verb, args, *more):
            return count(session, verb, lambda: request(session, verb, args, *more))

        def counted_add(window, unsent):
            if not unsent.records:  # only a turn; its caller sends the request
                return add(window, unsent)
            return count(unsent.records[0].session, unsent.verb, lambda: add(window, unsent))

        def counted_push(membership, kind, data):
            self.group_events.append(kind)
            on_push(membership, kind, data)

        monkeypatch.setattr(Session, "request", counted_request)
        monkeypatch.setattr(Window, "add", counted_add)
        monkeypatch.setattr(Membership, "on_push", counted_push)

    def count(self, verb):
        return self.verbs.count(verb)

    def work(self):
        """Return the number of requests other than polls and probes, which depend on how long the test takes."""
        counts = Counter(self.verbs)
        return counts.total() - counts["summary"] - counts["waiting"]


class Crowd:
    """``SIZE`` callers. ``bystander`` is a client whose requests are not counted."""

    def __init__(self, three, layout, monkeypatch):
        self.layout, self.traffic = layout, Traffic(monkeypatch)
        self.sessions = SIZE if layout == "sessions" else 1
        self.bystander = three.client("a")
        self.traffic.ignored.add(self.bystander._connection)
        self._pool, self._loop = ThreadPoolExecutor(SIZE), asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        if layout == "threads":
            self._clients = [three.client("b")]
        else:
            self._clients = [dlm.AsyncClient(three.nodes["bca"[n % 3]]) for n in range(self.sessions)]
        self._calls = []

    def start(self, blocking, asynchronous):
        """Let each caller run the function that suits its client."""
        for client in self._clients * (SIZE // self.sessions):
            if self.layout == "threads":
                self._calls.append(self._pool.submit(blocking, client))
            else:
                self._calls.append(asyncio.run_coroutine_threadsafe(asynchronous(client), self._loop))

    def results(self):
        return [call.result(LONG_S) for call in self._calls]

    def wait_until_queued(self, name, count):
        def queued():
            return len(self.bystander.contenders(name) or ()) == count

        until(queued, f"{count} requests for {name}", LONG_S)

    def close(self):
        async def close_all():
            await asyncio.gather(*(client.close() for client in self._clients))

        if self.layout == "threads":
            self._clients[0].close()
        else:
            asyncio.run_coroutine_threadsafe(close_all(), self._loop).result(LONG_S)
        self._pool.shutdown()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
