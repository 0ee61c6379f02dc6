"""The surroundings of one simulated process: its clock, its threads, and calls between join ports."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NoReturn

from tests.lab.ring.autopilot.founding_rules import Witnessed
from tests.lab.ring.autopilot.member_rules import Entry
from tests.lab.ring.autopilot.tasks import Process, Thread, Wait
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.keystore.contents import VERSION
from vsync.cluster.management import messages
from vsync.cluster.management.autopilot.environment import Answer, Flow, Runtime
from vsync.cluster.management.messages import SEEKER_VERBS, Request
from vsync.cluster.management.port_calls import CONNECT_S
from vsync.errors import RequestFailed
from vsync.ipc.reply import Signal
from vsync.transport.cluster_key import ClusterKey

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.host import Host


_TIMEOUTS = 0.1  #: the share of failed calls that time out; if all did, a fault would meet few rounds
#: A change needs several calls to each member, so it would hardly ever succeed if these were as bad as a seeker's.
_MEMBERS_BETTER = 8


class SimPort:
    """A join port without TLS. ``key_for`` returns the key that it proves to the caller of a verb."""

    refresh_s = None

    def __init__(self, host: Host, process: Process, answer: Answer, key_for: Callable[[str], Any]) -> None:
        self.process, self.key_for = process, key_for
        self._host, self._answer = host, answer

    def listen(self, addresses: Iterable[str]) -> str:
        self._host.port = self
        return ""

    def close(self) -> None:
        if self._host.port is self:
            self._host.port = None

    async def serve(self, request: Request, caller: Host) -> tuple[Mapping[str, Any], Witnessed]:
        """Return the result, and the truth about this host at that moment."""
        if caller.has_quorum and request.verb == "hello":
            self._host.called_at = self._host.world.now
        result, disk = await self._answer(Request.decode(request.encode()), caller.address), self._host.disk
        if "newcomer" in result:
            self._host.world.rules.greets_as_newcomer(disk, self._host.address)
        if "conflict" in request.args:
            self._host.note_alarms()
        return result, Witnessed(disk, disk.has_history, self._host.was_called)


class SimRuntime(Runtime):
    """``key_for`` is that of the process's join port."""

    def __init__(self, host: Host, process: Process, key_for: Callable[[str], Any]) -> None:
        self.witnessed: dict[str, Witnessed] = {}  #: by address, for the calls that have begun since it was set
        self._host, self._world, self._process, self._key_for = host, host.world, process, key_for

    def now(self) -> float:
        return self._world.now / SECOND

    def boot_ms(self) -> int:
        assert self._host.member is not None
        return self._host.member.daemon.clock() // 1000

    def wall_time(self) -> float:
        return self.now()

    def uniform(self, low: float, high: float) -> float:
        return self._world.rng.uniform(low, high)

    def thread(self, name: str, flow: Flow) -> Any:
        return Thread(self._process, flow)

    async def join(self, thread: Any) -> None:
        await self.wait(lambda: thread.is_done, None, thread.ended)

    async def sleep(self, seconds: float) -> None:
        await Wait(math.ceil(seconds * SECOND))

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        if not self._process.is_alive or not ready():  # the thread may just have crashed its own process
            await Wait(None if timeout is None else math.ceil(timeout * SECOND), ready, signals)
        return bool(ready())

    def new_port(self, context: Any, answer: Answer) -> Any:
        return SimPort(self._host, self._process, answer, self._key_for)

    async def call(
        self, address: str, keys: Sequence[ClusterKey], secret_of: Callable[[ClusterKey], bytes],
        verb: str, args: Mapping[str, Any], seconds: float,
    ) -> dict[str, Any]:  # fmt: skip
        """Each host answers at a moment of its own, so the answers of a round are no snapshot."""
        world, caller, witnessed = self._world, self._host, self.witnessed
        better = 1 if verb in SEEKER_VERBS else _MEMBERS_BETTER
        await Wait(world.call_time() // better)
        host = world.reaches(caller, address)
        if host is None or (port := host.port) is None or world.happens(world.plan.lost_calls / better):
            await self._fail(address)
        if (key := port.key_for(verb)) not in keys:
            raise RequestFailed("foreign", f"{address} has a different key")
        request = Request(verb, secret_of(key), {"reads": VERSION, **args})
        entry = Entry(caller.disk, caller.disk.identity, keys, caller.no_vote) if verb.startswith("enter") else None
        server = Thread(port.process, lambda: port.serve(request, caller), entry).start()
        await self.wait(
            lambda: server.is_done or not port.process.is_alive, seconds, server.ended, port.process.ended
        )
        await Wait(world.call_time() // better)
        is_lost = verb != "hello" and world.happens(world.plan.lost_calls / better)
        if is_lost or not server.is_done or world.reaches(caller, address) is not host:
            if server.result is not None:
                world.met[f"loses the reply to {verb}"] += 1
            await self._fail(address)
        if server.result is None:
            assert server.error is not None
            raise RequestFailed(server.error.code, server.error.message)
        result, witnessed[address] = server.result
        return messages.decode_reply(verb, messages.encode_reply(result))

    async def _fail(self, address: str) -> NoReturn:
        if self._world.happens(_TIMEOUTS):
            await self.sleep(CONNECT_S)
        raise RequestFailed("unreachable", f"{address} does not respond")
