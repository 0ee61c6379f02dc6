"""A session with a daemon on another host, for an event loop."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor

from vsync.ipc.aio import SocketLoopChannel
from vsync.ipc.remote.channel import RemoteBase
from vsync.ipc.remote.dial import Line, dial

__all__ = ["RemoteLoopChannel"]


class RemoteLoopChannel(RemoteBase, SocketLoopChannel):
    """Made by ``vsync.ipc.aio.connect``."""

    async def open(self, name: str | None) -> None:
        pool = ThreadPoolExecutor(1, "vsync-dial")  # that of the loop may be full
        dialing = pool.submit(dial, self.url, name)
        pool.shutdown(wait=False)
        try:
            self._use(await asyncio.wrap_future(dialing))
        except BaseException:
            self._socket.close()
            dialing.add_done_callback(_discard)
            raise
        self._socket.setblocking(False)
        self._begin_reading()


def _discard(dialing: Future[Line]) -> None:
    if not dialing.cancelled() and dialing.exception() is None:
        dialing.result().close()
