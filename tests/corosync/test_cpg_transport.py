"""The transport by itself, on fake libraries."""

import ctypes
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.corosync.fake_libraries import NODEDOWN
from tests.corosync.settings import KEY, NODES
from tests.waiting import until
from vsync import ClusterKey, ConfigError, Timing, TransportError
from vsync.config.file import load
from vsync.helpers.clock import boot_us
from vsync.transport.cluster_key import Keys, create_key_file
from vsync.transport.corosync import library
from vsync.transport.corosync import transport as attendant
from vsync.transport.corosync import transport as outbox
from vsync.transport.corosync.transport import timer_advice

A, B, C = NODES


def turn(*transports):
    """Return what each has received."""
    got = [[] for _ in transports]
    for _ in range(12):
        for frames, transport in zip(got, transports, strict=True):
            transport.fire(boot_us())
            frames += transport.receive()
    return got


def reach(sender, receiver, *more):
    def arrived():
        sender.send([receiver.me.node], b"hello")
        return b"hello" in turn(receiver, sender, *more)[0]

    until(arrived)


def said(transport):
    turn(transport)
    return transport.status()["corosync"]


@pytest.fixture
def three(hosts):
    a, b, c = map(hosts.transport, NODES)
    for order in ((a, b, c), (b, c, a), (a, c, b)):
        reach(*order)
    return a, b, c


def test_frames_reach_only_their_receivers_and_travel_once_and_sealed(hosts, three):
    hosts.corosync.carried.clear()
    three[0].send_together([([B], b"secret of one"), ([B, C], b"secret of two")])
    ((_, message),) = hosts.corosync.carried
    assert b"secret" not in message
    assert turn(*three) == [[], [b"secret of one", b"secret of two"], [b"secret of two"]]


def test_pings_and_notices_for_all_peers_share_a_message(hosts, three):
    hosts.corosync.carried.clear()
    three[0].fire(boot_us() + 3_000_000)
    assert len(hosts.corosync.carried) == 1


def test_another_key_is_refused_and_named(hosts):
    a, b = hosts.transport(A), hosts.transport(B, ClusterKey.generate())
    until(lambda: b.send([A], b"frame") or (turn(a, b) == [[], []] and a.status()["refused"]))
    (row,) = a.status()["refused"]
    assert row["node"] == B
    assert "same key file" in row["why"]


def test_copies_do_not_count_even_after_a_restart(hosts, three):
    recorded = [each for each in hosts.corosync.carried if each[0] == A]
    _, b, _ = three
    for _ in range(2):
        for each in recorded:
            hosts.corosync.carry(*each)
        assert turn(b) == [[]]
        b.close()
        b = hosts.transport(B)


def test_a_message_counts_only_from_the_host_of_its_node(hosts, three):
    a, b, _ = three
    hosts.corosync[A].runs.clear()
    a.send([B], b"frame")
    hosts.corosync.carry(C, hosts.corosync[A].unread.pop())
    assert turn(b) == [[]]


def test_the_key_changes_while_frames_flow(three):
    new = ClusterKey.generate()
    until(lambda: turn(*three) and all(row["key"] for each in three for row in each.status()["keys"]))
    for keys in (Keys(KEY, new), Keys(new, None, KEY), Keys(new)):
        for transport in three:
            transport.change_keys(keys)
            reach(*three)
    assert {row["key"] for row in three[0].status()["keys"]} == {new.fingerprint}


@pytest.mark.parametrize("size", [10, 60_000])
def test_a_thousand_messages_to_a_stopped_daemon(hosts, three, size):
    a, daemon = three[0], hosts.corosync[A]
    daemon.runs.clear()
    for _ in range(1000):
        a.send([B], bytes(size))
    assert len(daemon.unread) <= outbox.WINDOW
    assert sum(map(len, daemon.unread)) < 1 << 20
    assert a.counters["frames_dropped"] >= 1000 - outbox.WINDOW - outbox.WAITING
    daemon.go_on()
    reach(*three)


def test_old_messages_do_not_come_in_a_burst():
    box, sent = outbox.Outbox(), []
    for second in range(9):
        box.add(b"%d" % second, second * 1_000_000)
    box.flush(lambda message: not sent.append(message), 8_000_000)
    assert sent == [b"7", b"8"]


def test_a_message_waits_while_corosync_has_no_room(hosts, three, monkeypatch):
    monkeypatch.setattr(outbox, "STALE_US", 1 << 60)
    hosts.corosync[A].has_room = False
    three[0].send([B], b"frame")
    assert turn(*three) == [[], [], []]
    hosts.corosync[A].has_room = True
    assert turn(*three) == [[], [b"frame"], []]


def test_lost_own_messages_do_not_close_the_window(hosts, three):
    for _ in range(3):
        hosts.corosync.loses = lambda *_: True
        for _ in range(outbox.WINDOW // 2):
            three[0].send([B], b"lost")
        hosts.corosync.loses = lambda *_: False
        reach(*three)
    assert three[0].counters["corosync_connections"] == 1


def test_a_connection_that_carries_nothing_is_replaced(hosts, three, monkeypatch):
    a = three[0]
    hosts.corosync[A].runs.clear()
    for _ in range(outbox.WINDOW):
        a.send([B], b"lost")
    with monkeypatch.context() as patch:
        patch.setattr("vsync.transport.corosync.transport.PATIENCE_US", -(1 << 40))
        until(lambda: not said(a)["connected"])
    assert a.vetoed
    assert said(a)["problem"] == "corosync does not answer"
    hosts.corosync[A].unread.clear()
    hosts.corosync[A].go_on()
    reach(*three)
    assert not a.vetoed


def test_start_and_end_do_not_wait_for_a_stopped_daemon(hosts, monkeypatch):
    monkeypatch.setattr(attendant, "WAIT_S", 0.01)
    hosts.corosync[A].runs.clear()
    a = hosts.transport(A)
    assert a.vetoed
    a.close()


def test_a_user_who_is_not_admitted_does_not_flood_the_log_of_corosync(monkeypatch):
    codes, pauses = [library.ACCESS] * 9 + [library.LIBRARY] * 2 + [library.ACCESS], []
    monkeypatch.setattr(attendant, "RETRY_S", 0.2)
    monkeypatch.setattr(attendant.threading, "Thread", lambda **_: SimpleNamespace(start=lambda: None))
    monkeypatch.setattr(attendant, "WAIT_S", 0)
    one = attendant.Attendant(lambda: library._check(codes.pop(0)))
    one._closed = SimpleNamespace(is_set=lambda: not codes, wait=pauses.append)
    one._run()
    assert pauses == [0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 15, 15, 15, 0.2, 0.2, 0.4]
    assert "does not admit" in one.problem


def test_a_killed_daemon_is_a_veto_until_it_is_back(hosts, three):
    daemon = hosts.corosync[A]
    daemon.kill()
    assert "is not running" in said(three[0])["problem"]
    assert three[0].vetoed
    until(lambda: not daemon.handles)
    daemon.admits = library.OK
    reach(*three)
    assert not three[0].vetoed


def test_only_the_end_of_the_last_process_of_a_node_is_evidence(hosts, three):
    a, b, _ = three
    hosts.corosync.announce([B, C], NODEDOWN, members=[A])  # the wrong leavers
    hosts.corosync.announce([B])  # a second process
    turn(a)
    assert not a.take_gone()
    b.close()
    b = hosts.transport(B)  # a quick restart, with the same pid
    until(lambda: hosts.corosync[B].member)
    reach(b, a)
    assert not a.take_gone()
    b.close()
    assert [node for node, _ in until(lambda: turn(a) and a.take_gone())] == [B]


def test_a_node_cannot_run_twice(hosts):
    elsewhere = hosts.transport(A, host=B)
    until(lambda: f"node {B} for corosync, but node {A} for vsync" in said(elsewhere)["problem"])
    assert elsewhere.vetoed
    assert not hosts.corosync.carried
    with pytest.raises(TransportError, match="is already running on this host"):
        hosts.transport(A)


def test_a_corosync_without_votes_forbids_nothing(hosts):
    hosts.corosync[A].provider, hosts.corosync[A].quorate = 0, False
    a = hosts.transport(A)
    until(lambda: said(a)["quorate"])


def test_timers_are_checked_again_when_corosync_changes_them(hosts, three):
    assert "nothing for 8.0 s" in said(three[0])["timers"]
    hosts.corosync[A].timers = dict.fromkeys(hosts.corosync[A].timers, 100)
    until(lambda: said(three[0])["timers"] is None)


@pytest.mark.parametrize("silence", [400_000, 2_200_000, 8_030_000, 66_000_000])
def test_the_advised_timers_are_valid_and_enough(silence):
    advised = re.findall(r"timing\.(\w+)_ms=(\d+)", timer_advice(silence, Timing()))
    assert len(advised) == 2
    assert not timer_advice(silence, Timing(**{name: int(ms) * 1000 for name, ms in advised}))


def test_missing_libraries_are_named(monkeypatch):
    monkeypatch.setattr(ctypes, "CDLL", lambda name, real=ctypes.CDLL: real(f"no-{name}"))
    with pytest.raises(TransportError, match="libcpg4"):
        library.load()


def configured(folder, lines):
    create_key_file(folder / "key")
    (folder / "file").write_text(f'nodes = [{{id = 1, name = "a"}}]\n[cluster]\nname = "x"\n{lines}')
    return load(folder / "file")


def test_a_file_needs_no_addresses(tmp_path):
    assert configured(tmp_path, 'engine = "corosync"\nkey = "key"').transport.kind == "corosync"


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ('engine = "corosync"', "needs a key"),
        ('engine = "corosync"\nkey = "key"\ntransport = "udp"', "has no effect"),
        ('transport = "corosync"', "write engine"),
        ('engine = "manual"', "not one of ring, corosync"),
        ('engine = "ring"', "address"),
    ],
)
def test_errors_in_the_file(tmp_path, lines, error):
    with pytest.raises(ConfigError, match=error):
        configured(tmp_path, lines)


@pytest.mark.long
def test_other_daemons_do_not_import_it():
    program = "import sys, vsync.daemon, vsync.runtime.thread; assert 'vsync.transport.corosync' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_forked_child_closes_a_connection_that_is_only_offered(hosts, monkeypatch):
    """Otherwise corosync would take the node for alive as long as the child lives."""
    hosts.corosync[A].admits = library.LIBRARY
    a = hosts.transport(A)
    hosts.corosync[A].admits = library.OK
    offered, closed = until(lambda: a._attendant.offered), []
    hosts.stack.callback(a._attendant.close)
    with monkeypatch.context() as patch:
        patch.setattr("vsync.transport.corosync.transport.os", SimpleNamespace(close=closed.append))
        a._forked()
        a._forked()  # in a grandchild the numbers may belong to other files
    assert closed == offered.descriptors


def test_what_waits_when_corosync_ends_counts_as_dropped(hosts, three):
    a, before = three[0], three[0].counters["frames_dropped"]
    hosts.corosync[A].has_room = False
    a.send([B], b"frame")
    hosts.corosync[A].kill()
    a.receive()
    assert a.counters["frames_dropped"] == before + 1
