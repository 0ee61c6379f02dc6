"""Finishes the work that a periodic job has left in its result: a future, or a lazy iterator.

``awaits`` says that the caller is a task. Nothing imports asyncio here, because ``dlm run`` must not pay for that.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import AsyncIterator, Iterator
from types import CoroutineType, GeneratorType
from typing import Any

from dlm.recipes.deferred_bodies import discard, is_future


async def result_of(result: Any, awaits: bool) -> object:
    """Wait for a future of asyncio or of a pool, and raise its failure. Return any other result as it is."""
    while is_future(result):
        if awaits and not result.done():
            result = await sys.modules["asyncio"].wrap_future(result)
        elif not result.done() and inspect.isawaitable(result):
            raise TypeError(f"the job has returned {result!r}, for which only AsyncClient.once_per can wait")
        else:
            result = result.result()
    return result


async def exhaust(result: Any, awaits: bool) -> None:
    """Run the work in a lazy result. ``map`` does it only now, and ``Executor.map`` raises its failures now."""
    if awaits and _waits_for_pool(result):  # it would block the event loop, which its work may need
        result = iter(await sys.modules["asyncio"].to_thread(list, result))
    if issubclass(type(result), Iterator):
        for item in result:
            await _finish_item(item, awaits)
    elif awaits and issubclass(type(result), AsyncIterator):
        async for item in result:
            await _finish_item(item, awaits)
    else:
        raise TypeError(f"the job has returned {result!r}, which may hide work: use it in the job, and return None")


def _waits_for_pool(result: Any) -> bool:
    frame = result.gi_frame if type(result) is GeneratorType else None
    return frame is not None and str(frame.f_globals.get("__name__")).startswith("concurrent.futures.")


async def _finish_item(item: Any, awaits: bool) -> None:
    item = await result_of(item, awaits)
    if type(item) is CoroutineType:
        discard(item)
        raise TypeError(f"the job has returned without running {item.__qualname__}: await it in the job")
    if awaits:
        await sys.modules["asyncio"].sleep(0)  # other tasks must run, and may cancel this one
