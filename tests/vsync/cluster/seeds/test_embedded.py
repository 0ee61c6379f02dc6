"""``vsync.Node(seeds=...)``: its arguments, its start and its stop."""

import logging
import pickle
import socket
import subprocess
import sys
import textwrap
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest

import vsync
from tests.repo.pages import ROOT
from tests.vsync.cluster.seeds.loopback import SECRET, new_address, seeded, votes
from tests.waiting import until
from vsync.cluster.keystore.ports import join_address
from vsync.cluster.management.autopilot.duties import Duties
from vsync.cluster.seeds import search, supervisor
from vsync.cluster.seeds.embedded import Seeded
from vsync.helpers.url import host_and_port
from vsync.runtime import thread

pytestmark = pytest.mark.live

BOTH = pytest.mark.parametrize("process", [False, pytest.param(True, marks=pytest.mark.long)])
STATIC = vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", ("127.0.0.1:1",)),))


def in_full(error):
    return "".join(traceback.format_exception(error)) + repr(error)


@pytest.mark.timing
@pytest.mark.long
def test_three_nodes_found_a_cluster_and_a_fourth_joins_and_leaves(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.DEBUG, "vsync")
    monkeypatch.setenv("VSYNC_SECRET", SECRET)
    (file := tmp_path / "cluster.toml").write_text('[cluster]\nname = "vsync"\ntransport = "udp"\n')
    seeds, udp = [new_address() for _ in range(3)], vsync.TransportConfig("udp")
    kinds = {"transport": udp}, {"config": file, "secret": None}, {"config": file, "process": True}
    a, b, c = nodes = [
        seeded(tmp_path / name, address, seeds=seeds, expect=3, **kind)
        for name, address, kind in zip("abc", seeds, kinds, strict=True)
    ]
    d = seeded(tmp_path / "d", seeds=",".join(seeds), transport=udp, process=True, leave_on_stop=True)
    with ThreadPoolExecutor(3) as pool:
        try:
            list(pool.map(vsync.Node.start, nodes))
            assert [node.name for node in nodes] == ["a", "b", "c"]
            assert sorted(node.config.node for node in nodes) == [1, 2, 3]
            with vsync.ReplicatedDict(b, "d") as here, d, vsync.ReplicatedDict(d, "d") as there:
                here.set("k", 1, timeout=90)
                assert there.get("k", timeout=90) == 1
                until(lambda: votes(c) == dict.fromkeys("abcd", 1), "the fourth vote")
            until(lambda: votes(a) == dict.fromkeys("abc", 1), "the removal")
            shown = repr([(node, vars(node), vars(node._seeded), node.status()) for node in nodes]) + caplog.text
            derived = a._seeded._wishes.secret._secret
            assert not [form for form in (SECRET, derived.hex(), repr(derived)) if form in shown]
        finally:
            list(pool.map(vsync.Node.stop, nodes))
    assert [node.failure for node in (*nodes, d)] == [None] * 4


@pytest.mark.parametrize(
    "arguments",
    [
        *({"seeds": value} for value in ("", [], " , ", 7410, [None], b"a", "a:b", "a:70000")),
        *({"expect": value} for value in (0, -1, 10**6, "3", 3.0, True)),
        *({"voters": value} for value in (-1, 10**6, "3", True)),
        *({"remove_after": value} for value in (0, 1, -5, "10m", float("nan"), float("inf"))),
        *({"secret": value} for value in (None, "", SECRET[:20], SECRET.encode(), SECRET + "é")),
        *({"name": value} for value in ("", "a b", 1)),
        *({"address": value} for value in (7410, "a:b")),
        {"state_dir": None},
        {"config": STATIC},
        {"config": "/nonexistent/cluster.toml"},
        {"transport": "udp"},
        {"transport": vsync.TransportConfig(key=vsync.ClusterKey(bytes(range(32))))},
        {"process": True, "services": []},
    ],
    ids=lambda arguments: ascii(arguments)[:40],
)
def test_the_constructor_refuses_a_bad_argument_without_showing_the_secret(arguments, tmp_path, monkeypatch):
    monkeypatch.delenv("VSYNC_SECRET", raising=False)
    good = {"seeds": "127.0.0.1:1", "secret": SECRET, "state_dir": tmp_path / "a"}
    vsync.Node(**good)
    with pytest.raises(vsync.ConfigError) as raised:
        vsync.Node(**good | arguments)
    assert SECRET[:20] not in in_full(raised.value)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "arguments", [{"expect": 3}, {"secret": SECRET}, {"address": "a"}, {"remove_after": 9}, {"leave_on_stop": True}]
)
def test_the_arguments_of_autopilot_require_seeds(arguments):
    with pytest.raises(vsync.ConfigError):
        vsync.Node(config=STATIC, **arguments)


def test_a_file_that_lists_nodes_is_refused(tmp_path):
    (file := tmp_path / "cluster.toml").write_text(
        '[cluster]\nname = "shop"\n[[nodes]]\nid = 1\nname = "a"\naddresses = ["127.0.0.1:1"]\n'
    )
    with pytest.raises(vsync.ConfigError):
        seeded(tmp_path / "a", config=file)


@pytest.mark.timing
@BOTH
def test_a_node_that_has_its_state_starts_without_its_seeds(process, tmp_path):
    address = new_address()
    with seeded(tmp_path / "a", address, process=process) as first:
        until(lambda: (first.status()["view"] or {}).get("primary"), "a quorum")
    with seeded(tmp_path / "a", address, seeds=new_address(), process=process) as again:
        until(lambda: (again.status()["view"] or {}).get("primary"), "a quorum")
        assert votes(again) == {"a": 1}


@pytest.mark.timing
def test_a_start_that_has_timed_out_names_the_silent_seed_and_can_be_repeated(tmp_path):
    seed = new_address()
    node = seeded(tmp_path / "b", seeds=seed, join_timeout=0.5)

    def starts():
        try:
            return node.start()
        except TimeoutError as error:
            errors.append(in_full(error))

    errors = []
    until(lambda: starts() or join_address(seed) in errors[-1], "the reason")
    assert node.wait(0)
    assert SECRET not in "".join(errors)
    with seeded(tmp_path / "a", seed):
        until(starts, "the admission")
        node.stop()


@pytest.mark.timing
@pytest.mark.long
def test_a_failed_start_does_not_wait_for_a_seed_that_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr("vsync.cluster.management.port_calls.CONNECT_S", 60)
    monkeypatch.setattr(search, "ROUND_S", 60)
    seed = new_address()
    with socket.create_server(host_and_port(join_address(seed))):
        with pytest.raises(TimeoutError):
            seeded(tmp_path / "a", seeds=seed, join_timeout=0.5).start()
        seeded(tmp_path / "a").start().stop()


@pytest.mark.timing
def test_a_failure_of_the_launch_is_raised_by_start(tmp_path):
    (tmp_path / "file").touch()
    address = new_address()
    with pytest.raises(vsync.TransportError):
        seeded(tmp_path / "a", address, socket=tmp_path / "file" / "node.sock").start()
    seeded(tmp_path / "a", address).start().stop()


@pytest.mark.timing
@BOTH
@pytest.mark.parametrize("has_seeds", [True, False])
def test_a_second_worker_is_told_to_use_the_socket(process, has_seeds, tmp_path):
    address = new_address()
    config = vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", (address,)),))

    def worker(**more):
        if has_seeds:
            return seeded(tmp_path / "a", address, **more)
        return vsync.Node(config=config, state_dir=tmp_path / "a", **more)

    with worker() as first, pytest.raises(vsync.StateDirectoryError) as raised:
        worker(process=process).start()
    message = str(pickle.loads(pickle.dumps(raised.value)))
    assert f"in use by process {first.pid};" in message
    assert "socket=" in message
    assert "different state_dir" not in message


def test_a_stop_at_the_very_beginning_of_the_start_is_not_lost(tmp_path, monkeypatch):
    node = seeded(tmp_path / "a", seeds=new_address(), join_timeout=0.1)
    supervise = Seeded.supervise
    monkeypatch.setattr(Seeded, "supervise", lambda *arguments: node.stop() or supervise(*arguments))
    monkeypatch.setattr(supervisor, "ABANDON_S", 90)
    with pytest.raises(vsync.NotConnected):
        node.start()


def test_ctrl_c_while_the_search_begins_leaves_nothing_open(tmp_path, monkeypatch):
    def start_and_interrupt(thread):
        start(thread)
        if thread.name == "vsync-seeds":
            raise KeyboardInterrupt

    node, start = seeded(tmp_path / "a", seeds=new_address(), join_timeout=0.1), threading.Thread.start
    monkeypatch.setattr(supervisor, "ABANDON_S", 90)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start_and_interrupt)
        with pytest.raises(KeyboardInterrupt):
            node.start()
    with pytest.raises(TimeoutError):
        node.start()  # instead of "the state directory is in use"


HEAD = """
import os, signal, sys, threading, warnings, dlm, pathlib, pytest, vsync
from tests.vsync.cluster.seeds.loopback import new_address, seeded
from tests.waiting import until
warnings.simplefilter("ignore", DeprecationWarning)
state, address = pathlib.Path(sys.argv[1]), new_address()

def signal_while_waiting(number):
    def send():
        until((state / "waiting").exists)
        signal.pthread_kill(threading.main_thread().ident, number)
    threading.Thread(target=send).start()
"""


def run(program, state):
    command = [sys.executable, "-c", HEAD + textwrap.dedent(program), state]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr, done.stderr


@pytest.mark.timing
@pytest.mark.long
def test_ctrl_c_and_a_signal_handler_end_the_search_and_leave_nothing_open(tmp_path):
    run("""
        node = seeded(state, address, seeds=new_address(), join_timeout=None)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, lambda *_: node.stop())
        for number, error in (signal.SIGINT, KeyboardInterrupt), (signal.SIGTERM, vsync.NotConnected):
            signal_while_waiting(number)
            pytest.raises(error, node.start)
            assert node.wait(0) and node.failure is None
        with seeded(state, address) as node:
            threading.Timer(0.2, signal.pthread_kill, (threading.main_thread().ident, signal.SIGTERM)).start()
            assert node.wait() and node.failure is None
    """, tmp_path / "a")  # fmt: skip


@pytest.mark.timing
@pytest.mark.long
@pytest.mark.parametrize("process", [False, True])
def test_a_forked_child_neither_uses_the_node_nor_keeps_its_directory_and_ports(process, tmp_path):
    run(f"""
        (ready, tell_ready), (done, tell_done) = os.pipe(), os.pipe()
        with seeded(state, address, process={process}, leave_on_stop=True) as node:
            if not (child := os.fork()):
                os.close(tell_done)
                pytest.raises(vsync.ForkedProcess, node.status)
                pytest.raises(dlm.ForkedProcess, dlm.Client, node)
                node.stop()
                os.close(tell_ready)
                os.read(done, 1)
                os._exit(0)
            os.close(tell_ready)
            os.read(ready, 1)
            assert node.status()["nodes"]
        with seeded(state, address) as node, seeded(state.with_name("b"), seeds=address):
            os.close(tell_done)
        assert os.waitpid(child, 0)[1] == 0
    """, tmp_path / "a")  # fmt: skip


@pytest.mark.parametrize("value", [True, 1, "true", "yes", False, 0, None, "", "false", "False\r", "0", "no"])
def test_leave_on_stop_may_be_the_text_of_a_variable(tmp_path, value):
    node = seeded(tmp_path / "a", leave_on_stop=value)
    assert node._seeded._wishes.leave_on_stop is (value in (True, "true", "yes"))


@pytest.mark.parametrize("value", ["None", "disabled", '"false"'])
def test_a_text_that_is_no_boolean_is_refused(tmp_path, value):
    with pytest.raises(vsync.ConfigError, match="no_vote must be True or False"):
        seeded(tmp_path / "a", no_vote=value)


@pytest.mark.timing
def test_the_wait_for_standbys_counts_towards_the_time_limit_of_a_stop(tmp_path, monkeypatch):
    limits, wait, released = [], thread.NodeThread.wait, threading.Event()

    async def hang(_):
        released.wait()

    def note_limit(node, timeout):
        limits.append(timeout)
        return wait(node, timeout)

    monkeypatch.setattr(Duties, "keep_quorum", hang)
    monkeypatch.setattr(supervisor, "KEEP_QUORUM_S", 0.2)
    monkeypatch.setattr(thread, "leave_limit_s", lambda config: 100)
    monkeypatch.setattr(thread.NodeThread, "wait", note_limit)
    seeded(tmp_path / "a", voters=3).start().stop()
    released.set()
    assert 50 < max(filter(None, limits)) <= 100 - 0.2
