"""Groups as programs use them, over a daemon and over an embedded node: data, interrupts, the end of the node."""

from __future__ import annotations

import itertools
import json
import threading
from contextlib import ExitStack
from functools import partial

import msgpack
import pytest

import vsync
from tests.dlm.client.session.scenarios.steps import Stepper, Strike
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.client.send_buffer import SendBuffer

pytestmark = [pytest.mark.live, pytest.mark.long]

LONG_S = 60
KINDS = ("daemon", "embedded")


def start(stack, cluster, name, kind):
    """Start a node. Return what has ``join`` and ``watch``, and what ends the node without a goodbye."""
    if kind == "embedded":
        node = stack.enter_context(vsync.Node(config=cluster[name].config, socket=cluster[name].socket))
        return node, partial(node.stop, graceful=False)
    cluster.restart(name)
    cluster.wait(lambda: cluster.status(name), "no daemon")
    return stack.enter_context(vsync.connect(cluster[name].url)), partial(cluster.kill, name)


@pytest.fixture(scope="module", params=KINDS)
def host(request):
    with ExitStack() as stack:
        cluster = LiveCluster(1)
        stack.callback(cluster.close)
        made, _ = start(stack, cluster, "a", request.param)
        cluster.wait_view("a")
        yield made


def messages(events):
    return (event.data for event in events if isinstance(event, vsync.Message))


def up_to(last, group):
    return list(itertools.takewhile(last.__ne__, messages(group)))


@pytest.mark.smoke
def test_members_and_watchers_see_the_data(host):
    with host.watch("web") as early, host.join("web", data="här") as group, host.watch("web") as late:
        assert next(early).members == ()
        (me,) = next(group).members
        assert me.data == "här".encode()
        assert next(early) == group.view
        assert next(late).members == (me,)
        group.send(b"one")
        group.send(b"two", wait=True)
        assert next(group).sender == next(group).sender == me
        json.dumps(host.status())
        late.close()
        group.leave()
        # At an embedded node a watch has its own session, so the view can arrive after ``leave`` has returned.
        assert early.receive(LONG_S).left[0].data == me.data
    assert list(late) == list(late) == list(early) == []


def test_a_closed_watch_still_gives_the_views_that_it_has_received(host):
    with host.watch("unread") as watch:
        until(watch._has_events, "the first view")
    assert [view.members for view in watch] == [()]


def test_wrong_data_and_names_are_refused(host):
    with pytest.raises(TypeError, match="bytes or text"):
        host.join("wrong", data=5)
    with pytest.raises(vsync.RequestFailed, match="1024 bytes"):
        host.join("wrong", data=bytes(1025))
    with pytest.raises(vsync.RequestFailed, match="group name"):
        host.watch("")
    host.join("wrong").leave()


@pytest.mark.parametrize("how", ["alone", "behind", "long", "wait"])
def test_a_send_that_is_interrupted_at_any_step_goes_whole_or_not_at_all(host, how):
    data = bytes(40_000 if how == "long" else 4)
    before = [b"one", b"two"] if how == "behind" else []
    with host.join(how) as group, Stepper() as stepper:
        for step in itertools.count(1):
            for each in before:
                group.send(each)
            where, error = stepper.run(partial(group.send, data, wait=how == "wait"), step)
            group.send(b"after")
            assert up_to(b"after", group) in (before, [*before, data]), where
            if where is None:
                break
            assert error is not None, where
    assert step > 20


def test_a_handler_may_send_at_any_step_of_a_send(host):
    with host.join("handler") as group, Stepper() as stepper:

        def handler():
            group.send(b"inner")
            group.send(b"waited", wait=True, timeout=LONG_S)

        for step in itertools.count(1):
            where, _ = stepper.run(partial(group.send, b"outer"), step, handler)
            if where is None:
                break
            group.send(b"after", wait=True, timeout=LONG_S)
            assert sorted(up_to(b"after", group)) == [b"inner", b"outer", b"waited"], where


@pytest.mark.smoke
def test_no_batch_follows_an_interrupted_one_that_waits_at_the_node():
    requests = []

    def transmit(batch, order, on_reply):
        requests.append((batch, on_reply))
        if len(requests) == 1:
            raise Strike

    out = SendBuffer(transmit)
    with pytest.raises(Strike):
        out.add(b"one", "agreed", None)
    out.add(b"two", "agreed", None)
    requests[1][1](None, vsync.RequestFailed("backpressure", "it waits"))
    assert len(requests) == 2
    requests[0][1]({}, None)
    assert msgpack.unpackb(requests[2][0]) == [b"two"]


@pytest.mark.timing
@pytest.mark.parametrize("kind", KINDS)
def test_16_the_stream_ends_and_nothing_is_sent_twice_when_the_node_dies_under_a_sender(kind):
    with ExitStack() as stack:
        cluster = LiveCluster(2)
        stack.callback(cluster.close)
        other, _ = start(stack, cluster, "a", "embedded")
        host, kill = start(stack, cluster, "b", kind)
        cluster.wait_view("ab")
        witness, group, watch = other.join("g"), host.join("g"), host.watch("g")
        refused = threading.Event()

        def send():
            try:
                for number in itertools.count():
                    group.send(b"%d" % number, wait=number % 50 == 0)
            except vsync.NotConnected:
                refused.set()

        threading.Thread(target=send, daemon=True).start()
        seen = list(itertools.islice(messages(witness), 200))
        kill()
        assert refused.wait(LONG_S)
        for stream in (group, watch):
            with pytest.raises(vsync.NotConnected):
                list(stream)

        host, _ = start(stack, cluster, "b", kind)
        cluster.wait_view("ab")
        with pytest.raises(vsync.NotConnected):
            group.send(b"late")
        host.join("g").send(b"anew")
        seen += up_to(b"anew", witness)
        assert seen == [b"%d" % number for number in range(len(seen))]
        assert len(witness.view.members) == 2


def test_a_join_after_the_end_of_the_daemon_is_not_connected():
    with LiveCluster(1) as cluster, vsync.connect(cluster["a"].url) as client:
        with client.join("g") as group, pytest.raises(vsync.NotConnected):
            cluster.kill("a")
            list(group)
        with pytest.raises(vsync.NotConnected):
            client.join("g")
