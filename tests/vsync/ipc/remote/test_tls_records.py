"""A node reads several TLS records at a time."""

import os
import select

from vsync.ipc.remote.tls import RECORDS_PER_READ

BUFFER = 1 << 16


def test_a_read_returns_the_records_that_have_arrived_up_to_a_limit(tls_pair):
    client, node = tls_pair
    for _ in range(RECORDS_PER_READ + 3):
        client.send(b"x")
    assert [len(node.recv(BUFFER)), len(node.recv(BUFFER))] == [RECORDS_PER_READ, 3]


def test_no_part_of_a_record_stays_where_a_poll_cannot_see_it(tls_pair):
    client, node = tls_pair
    sent, sizes = sum(client.send(bytes(15_000)) for _ in range(5)), []
    while select.select([node], [], [], 0)[0]:
        sizes.append(len(node.recv(BUFFER)))
    assert sum(sizes) == sent
    assert max(sizes) <= BUFFER


def test_a_damaged_record_ends_the_connection_after_the_earlier_requests(tls_pair):
    client, node = tls_pair
    client.send(b"request")
    os.write(client.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
    assert node.recv(BUFFER) == b"request"
    assert select.select([node], [], [], 0)[0]
    try:
        assert node.recv(BUFFER) == b""
    except OSError as error:  # which of the two depends on the version of OpenSSL
        assert not isinstance(error, BlockingIOError)  # noqa: PT017
