"""The memory that a node shares with a client.

It is part of the interface in ``vsync.service``. It has its own module because clients need nothing else of that
interface, which takes long to import.
"""

from __future__ import annotations

SHARED_WORDS = 2048


class SharedMemory:
    """Words of 64 bits that a node and one of its clients both write. They begin as 0.

    For a service they are an input, like the time, and as little to be trusted as a request. This class serves
    within one process; ``vsync.ipc.shared_memory`` has the one for two.
    """

    def __init__(self) -> None:
        self.words = memoryview(bytearray(8 * SHARED_WORDS)).cast("q")

    def write_then_read(self, mine: int, value: int, other: int) -> int:
        """Write one word, then return another. The other side can see the write before the read happens."""
        self.words[mine] = value
        return self.words[other]
