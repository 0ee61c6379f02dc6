"""The idle page in real memory that two processes share."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from dlm.protocol import idle_page
from vsync.ipc.shared_memory import POSSIBLE, MappedMemory, sealed_file

pytestmark = pytest.mark.skipif(not POSSIBLE, reason="this machine shares no memory with clients")

ROUNDS = 300
#: Uses each lock until it is taken back, at most 200 times. Word 0 counts the beginnings and the ends of uses.
CLIENT = """
import os, sys
from dlm.protocol.idle_page import begin_use, end_use
from vsync.ipc.shared_memory import MappedMemory
page = MappedMemory(int(sys.argv[1]))
for serial in map(int, sys.stdin):
    os.write(1, b"begun\\n")
    kept = end_use(page, serial)
    for use in range(200):
        if kept := kept and begin_use(page, serial, use, 1):
            page.words[0] += 1
            page.words[0] += 1
            kept = end_use(page, serial)
    os.write(1, b"forgotten\\n" if kept else b"released\\n")
"""


@pytest.fixture
def descriptor() -> Iterator[int]:
    made = sealed_file()
    yield made
    os.close(made)


def test_a_lock_that_was_taken_back_from_a_busy_process_is_not_used_again(descriptor: int) -> None:
    page, command = MappedMemory(descriptor), [sys.executable, "-c", CLIENT, str(descriptor)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, **pipes, text=True, pass_fds=[descriptor]) as client:
        for serial in range(1, ROUNDS * idle_page.SLOTS, idle_page.SLOTS):
            idle_page.offer(page, serial)
            print(serial, file=client.stdin, flush=True)
            assert client.stdout.readline() == "begun\n"
            idle, count = idle_page.take_back(page, serial), page.words[0]
            end = client.stdout.readline()
            assert page.words[0] == count if idle else end == "released\n"
    assert client.returncode == 0


@pytest.mark.parametrize("size", [0, 1 << 30])
def test_a_client_cannot_change_the_size(descriptor: int, size: int) -> None:
    page = MappedMemory(descriptor)
    with pytest.raises(PermissionError):
        os.ftruncate(descriptor, size)
    assert not any(page.words)


def test_a_python_that_was_built_without_memfd_shares_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.delattr(fcntl, "F_ADD_SEALS", raising=False)
    with open(sealed_file(), "rb") as file:
        assert not os.get_inheritable(file.fileno())
        MappedMemory(file.fileno()).words[3] = 7
        assert MappedMemory(file.fileno()).words[3] == 7


FINALIZER_IN_A_CYCLE = """
import gc
from vsync.ipc.shared_memory import MappedMemory, sealed_file

class Holder:
    def __del__(self):
        print(self.page.write_then_read(0, 7, 0))

holder = Holder()
holder.page, holder.cycle = MappedMemory(sealed_file()), holder
del holder
gc.collect()
print("memfd:" in open("/proc/self/maps").read())
"""


def test_the_page_is_unmapped_only_after_the_finalizers_that_use_it() -> None:
    """The collector calls the callbacks of weak references first, so those must not unmap it."""
    done = subprocess.run([sys.executable, "-c", FINALIZER_IN_A_CYCLE], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "7\nFalse\n")
