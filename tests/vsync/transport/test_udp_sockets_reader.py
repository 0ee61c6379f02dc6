"""A socket is read once for each poll, unless it has a backlog."""

from vsync.transport.udp_sockets import SINGLE_READS, DatagramReader


class Socket:
    def __init__(self):
        self.waiting = self.reads = 0

    def recv(self, size):
        self.reads += 1
        if not self.waiting:
            raise BlockingIOError
        self.waiting -= 1
        return b"x"


def test_single_datagrams_rarely_cost_a_second_read():
    sock = Socket()
    reader = DatagramReader(sock.recv, 100)
    turns = 10 * (SINGLE_READS + 1)
    for _ in range(turns):
        sock.waiting = 1
        assert len(reader.read(32)) == 1
    assert sock.reads == turns + 10


def test_a_backlog_is_soon_read_in_batches():
    sock = Socket()
    reader = DatagramReader(sock.recv, 100)
    assert reader.read(32) == []
    sock.waiting = SINGLE_READS + 70
    assert [len(reader.read(32)) for _ in range(SINGLE_READS + 3)] == [1] * SINGLE_READS + [32, 32, 6]


def test_an_error_is_kept_for_the_caller():
    def refuse(size):
        raise ConnectionRefusedError

    reader = DatagramReader(refuse, 100)
    assert reader.read(32) == []
    assert isinstance(reader.error, ConnectionRefusedError)
