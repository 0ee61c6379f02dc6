"""Counters in files. Only the lock protects them: a fencing token would hide a second holder."""

import asyncio
import time
from pathlib import Path

from fastapi import Depends, FastAPI
from fastapi.responses import JSONResponse

from tests.frameworks.apps.host import ASYNC_CLIENTS, CLIENTS, NODE, TIMEOUT_S
from tests.frameworks.apps.pauses import must_pause, pause, wait_for_resume

WORK_S = 0.001

app = FastAPI()


def write(name, number):
    with open(name, "r+") as file:
        file.write(str(number))
    return number


def increment(name):
    number = int(Path(name).read_text())
    pause(f"{NODE}-{name}")
    time.sleep(WORK_S)
    return write(name, number + 1)


async def async_increment(name):
    number = int(Path(name).read_text())
    if must_pause(f"{NODE}-{name}"):
        await asyncio.to_thread(wait_for_resume, f"{NODE}-{name}")
    await asyncio.sleep(WORK_S)
    return write(name, number + 1)


def lock(client: str, name: str):
    with CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        yield


def reentrant_lock(client: str, name: str):
    with CLIENTS[client].lock(name, timeout=TIMEOUT_S, reentrant=True):
        yield


async def async_lock(client: str, name: str):
    async with ASYNC_CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        yield


@app.post("/def-handler/{client}/{name}")
def handler(client: str, name: str):
    with CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        return increment(name)


@app.post("/async-handler/{client}/{name}")
async def async_handler(client: str, name: str):
    async with ASYNC_CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        return await async_increment(name)


app.post("/def-dependency/{client}/{name}", dependencies=[Depends(lock)])(increment)
app.post("/reentrant-dependency/{client}/{name}", dependencies=[Depends(reentrant_lock)])(increment)
app.post("/async-dependency/{client}/{name}", dependencies=[Depends(async_lock)])(async_increment)


@app.exception_handler(Exception)
async def report(request, error):
    return JSONResponse(repr(error), 500)
