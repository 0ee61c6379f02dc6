"""The commands know registries and shards by their names."""

import json
import re

import pytest

import dlm
from dlm.monitoring.long_waits import longest_wait
from dlm.monitoring.page import LockReader, Query
from dlm.node.inspection import listing
from tests.dlm.workers import Worker
from tests.waiting import until


@pytest.fixture
def shown(dlm_says):
    def recipe(name):
        (found,) = json.loads(dlm_says("show", "--fresh", "--json", name)[1])["recipes"]
        return found

    return recipe


@pytest.fixture
def registered(memory):
    first, second = (memory.connect(node, name=f"web-{node}").registry("workers") for node in "ac")
    with first.register({"port": 80}) as old, second.register("ü") as young:
        yield old, young


@pytest.fixture
def workers(memory, pool):
    """Two workers with two shards each."""
    old = Worker(pool, memory.connect("a", name="old"), "orders", 4, "10.0.0.1")
    old.until_it_has(4)
    young = Worker(pool, memory.connect("c", name="young"), "orders", 4, "10.0.0.2")
    young.until_it_has(2)
    return old, young


@pytest.fixture
def handover(memory, pool):
    """``young`` waits for two shards, which ``old`` does not release."""
    old = Worker(pool, memory.connect("a", name="old"), "orders", 4)
    old.until_it_has(4)
    old.hands_over.clear()
    Worker(pool, memory.connect("c", name="young"), "orders", 4)
    memory.wait_for_waiters("orders", 2)
    yield
    old.hands_over.set()


def without_numbers(said):
    return re.sub(r"process \d+|\b[0-9a-f]{16}\b|(?<=fence )\d+|(?<=, for )[^,\n]+", "_", said).splitlines()


def test_show_lists_the_registrations_oldest_first(registered, shown, dlm_says):
    old, young = registered
    old.update({"port": 81})
    until(lambda: len(shown("workers")["holders"]) == 2)
    found = shown("workers")
    rows = [(row["id"], row["data"], row["program"], row["node"], row["parked"]) for row in found["registrations"]]
    assert rows == [(old.id, {"port": 81}, "web-a", 1, False), (young.id, "ü", "web-c", 3, False)]
    assert {row["fence"] for row in found["registrations"]} == {row["fence"] for row in found["holders"]}
    for words in (["workers"], ["--why", "workers"]):
        assert without_numbers(dlm_says("show", *words)[1]) == [
            "registry workers:",
            "  _ (web-a) of node a is registered as _ with fence _, for _",
            '    data: {"port": 81}',
            "  _ (web-c) of node c is registered as _ with fence _, for _",
            '    data: "ü"',
        ]


def test_show_lists_the_workers_with_their_shards(workers, shown):
    found = shown("orders")
    assert (found["kind"], found["count"], found["unowned"]) == ("shards", 4, [])
    assert [(row["program"], row["data"]) for row in found["workers"]] == [
        ("old", "10.0.0.1"),
        ("young", "10.0.0.2"),
    ]
    owned = [{each["number"]: int(each["fence"]) for each in row["shards"]} for row in found["workers"]]
    assert owned == [worker.fences() for worker in workers]


def test_show_explains_a_handover(handover, dlm_says):
    for words in (["orders"], ["--why", "orders"], ["--why", "orders/shards/permits"], ["--why", "orders/shards"]):
        assert without_numbers(dlm_says("show", *words)[1]) == [
            "shards orders:",
            "  count: 4",
            "  unowned: -",
            "  _ (old) of node a is registered as _ with fence _, for _",
            "    data: null",
            *(f"    shard {number} with fence _, for _" for number in range(4)),
            "  _ (young) of node c is registered as _ with fence _, for _",
            "    data: null",
            "    waits for 2 shards",
        ]


def labelled(locks, name, label):
    """Register as a client in another language might, without serving or renewing anything."""
    locks._latest_session.channel.call(
        "dlm", "lock", {"name": name, "mode": int(dlm.Mode.CR), "h": 1 << 30, "label": label}, 30
    )


def test_show_names_the_shards_that_nobody_owns(memory, pool, shown, dlm_says):
    labelled(idle := memory.connect("a"), b"orders/shards", '{"id":"idle","data":0,"shards":5}')
    assert shown("orders")["unowned"] == [0, 1, 2, 3, 4]
    Worker(pool, memory.connect("c"), "orders", 5).until_it_has(2)
    assert shown("orders")["unowned"] == [2, 3, 4]
    assert "  unowned: 2-4\n" in dlm_says("show", "orders")[1]
    idle.close()


@pytest.mark.parametrize(
    "label",
    [
        "\x1b[2J\n",
        '{"id":"x","data":"\\u001b[2J\\u202e\\ud800\\n"}',
        '{"id":"\\ud800"}',
        '{"id":"x","data":NaN,"since":[]}',
    ],
)
def test_any_label_is_shown_safely(memory, dlm_says, label):
    labelled(memory.connect("b"), b"x/registry", label)
    for command in ("show", "history", "ls"):
        code, said, _ = dlm_says(command, "x")
        assert (code, said.replace("\n", "").isprintable()) == (0, True)
        json.loads(dlm_says(command, "--json", "x")[1].encode(), parse_constant=pytest.fail)


def test_labels_that_do_not_fit_into_a_reply_are_cut_to_their_ids(registered, shown, monkeypatch):
    monkeypatch.setattr(listing, "LABEL_BYTES", 60)
    rows = [(row["id"], "data" in row) for row in shown("workers")["registrations"]]
    assert rows == [(registered[0].id, True), (registered[1].id, False)]


def test_a_parked_worker_is_shown_as_such(workers, memory, shown):
    memory.stop("c")
    memory.settle()
    assert [(row["parked"], len(row["shards"])) for row in shown("orders")["workers"]] == [(False, 2), (True, 2)]


def test_plain_locks_and_semaphores_with_such_names_stay_what_they_are(memory, dlm_says, shown):
    locks = memory.connect("b")
    held = [locks.acquire(name, "CR") for name in ("x/registry", "x/shards")]
    held.append(locks.semaphore("x/shards", 2).acquire())
    assert [dlm_says(command, "x")[0] for command in ("show", "history", "break")] == [1, 1, 1]
    assert all(each.valid for each in held)
    assert shown("x/shards")["kind"] == "semaphore"
    rows = [row.split()[:2] for row in dlm_says("ls")[1].splitlines()[1:]]
    assert rows == [["x/registry", "CR"], ["x/shards", "CR"], ["x/shards", "semaphore"]]


@pytest.mark.parametrize("options", [[], ["--node", "a"], ["--node", "c"]])
def test_ls_has_one_row_for_each(registered, workers, dlm_says, options):
    rows = [
        [cell.partition("/")[0] for cell in row.split()] for row in dlm_says("ls", *options)[1].splitlines()[1:]
    ]
    assert rows == [
        ["orders", "shards", "a", "c", "-", "-", "-", "old,young"],
        ["workers", "registry", "a", "c", "-", "-", "-", "web-a,web-c"],
    ]


def test_a_handover_that_is_stuck_is_reported(handover, memory, dlm_says):
    rows = [row.split() for row in dlm_says("ls", "--waiting")[1].splitlines()[1:]]
    assert [(row[0], row[3], row[6], row[-1]) for row in rows] == [("orders", "shard", "young", "old")] * 2
    waits = json.loads(dlm_says("ls", "--waiting", "--json")[1])["waits"]
    assert [wait["shards"] for wait in waits] == ["orders"] * 2
    why = memory.connect("b").why("orders/shards/permits")
    assert (why.waits[0].shards, "semaphore" in str(why)) == (b"orders", False)
    memory.advance(2)
    assert "for a shard of orders" in str(longest_wait(memory._status("b"), 1))


def test_the_live_page_has_their_names_and_no_data(handover, registered, memory):
    page = LockReader(memory.connect("b")._latest_session.channel, {}, False)
    names = page.answer(Query())["names"]
    rows = [(row["name"], row["mode"], row["waiters"]) for row in names]
    assert rows == [(b"orders", "workers", 0), (b"orders", "shards", 2), (b"workers", "registry", 0)]
    assert "port" not in repr(names)
    assert {(wait["name"], wait["asked"]) for wait in page.overview()["waits"]} == {(b"orders", "shard")}


def test_history_has_the_ids_even_after_the_end(memory, pool, dlm_says):
    locks = memory.connect("b")
    with locks.registry("x").register() as me:
        worker = Worker(pool, locks, "x", 2)
        fences = worker.until_it_has(2)
        position = str(locks.history("x").position)
        worker.shards.stop()
        worker.running.result(30)
    registry, shards = json.loads(dlm_says("history", "--json", "x")[1])["recipes"]
    assert (registry["kind"], shards["kind"]) == ("registry", "shards")
    assert {(row["what"], row["registration"]) for row in registry["events"]} >= {
        ("granted", me.id),
        ("released", me.id),
    }
    assert {int(row["fence"]) for row in shards["events"] if row["what"] == "granted"} > set(fences.values())
    said = dlm_says("history", "x")[1]
    assert (f"id {me.id}" in said, "shard 1, id " in said) == (True, True)
    titles = [line for line in dlm_says("history", "--at", position, "x")[1].splitlines() if line.endswith(":")]
    assert titles == ["registry x:", "shards x:", "shards x, shard 0:", "shards x, shard 1:"]
    assert "recipes" not in json.loads(dlm_says("history", "--json", "x/shards")[1])


def broken(dlm_says, *words):
    return {int(row["fence"]) for row in json.loads(dlm_says("break", "--json", *map(str, words))[1])["broken"]}


def test_break_takes_one_registration_or_all_and_they_return(registered, dlm_says, shown):
    def fences():
        return [int(row["fence"]) for row in shown("workers").get("registrations", ())]

    old, young = fences()
    assert broken(dlm_says, "workers", "--fence", old) == {old}
    both = until(lambda: len(found := fences()) == 2 and found)
    assert both[0] == young
    assert broken(dlm_says, "workers") == set(both)


def test_break_takes_one_shard(workers, dlm_says):
    number, fence = workers[0].fences().popitem()
    shards = [shard for worker in workers for shard in worker.served.values()]
    code, said, _ = dlm_says("break", "orders", "--fence", str(fence))
    assert (code, [shard.number for shard in shards if not shard.valid]) == (0, [number])
    assert without_numbers(said) == [f"took shard {number} of 'orders' from _ (old) of node a, fence _"]


def test_break_takes_a_worker_with_its_shards(workers, dlm_says, shown):
    fence, owned = int(shown("orders")["workers"][1]["fence"]), workers[1].fences()
    assert broken(dlm_says, "orders", "--fence", fence) == {fence, *owned.values()}


def test_break_takes_all_workers_and_shards(memory, pool, dlm_says, shown):
    worker = Worker(pool, memory.connect("a"), "orders", 3)
    before = worker.until_it_has(3)
    fences = {int(row["fence"]) for row in shown("orders")["holders"]}
    assert broken(dlm_says, "orders") == fences > set(before.values())
    assert min(worker.until_it_has(3).values()) > max(fences)


def test_break_refuses_a_name_that_is_both(workers, memory, dlm_says):
    with memory.connect("b").registry("orders").register():
        code, _, said = dlm_says("break", "orders")
        assert (code, said.count("    dlm break "), "orders/" in said) == (1, 7, False)
        with pytest.raises(dlm.InvalidRequest) as refusal:
            memory.connect("b").break_lock("orders")
    assert (refusal.value.code, [len(worker.fences()) for worker in workers]) == ("ambiguous", [2, 2])


def test_errors_name_no_internal_lock(memory, dlm_says):
    memory.partition("b")
    memory.settle()
    code, _, said = dlm_says("break", "x")
    assert (code, "'x'" in said, "x/" in said) == (3, True, False)
