"""The graph of waits, without a daemon."""

from __future__ import annotations

import random
from itertools import pairwise

from dlm.monitoring.wait_graph import MAX_BOXES, wait_graph


def wait(program, name, *blockers, how="holds"):
    place = {"node": "a", "pid": 1}
    by = [{**place, "program": each, "how": how} for each in blockers]
    lock = {"space": "default", "name": name, "path": f"default/{name}"}
    return {**place, **lock, "program": program, "by": by, "others": 0, "waited": "1 s", "requests": 1}


def test_a_chain_begins_with_the_program_that_waits_for_nothing():
    graph = wait_graph([*(wait(f"w{n}", "y", "middle") for n in range(199)), wait("middle", "x", "root")])
    boxes = sorted(graph["boxes"], key=lambda box: box["column"])
    assert [box["title"] for box in boxes] == ["root", "x", "middle", "y", "199 requests"]
    assert graph["drawn"] == 200


def test_only_the_arrows_of_a_cycle_are_marked():
    graph = wait_graph([wait("p", "x", "q"), wait("q", "y", "p"), wait("r", "x", "p", how="ahead")])
    assert [arrow["cycle"] for arrow in graph["arrows"]] == [True] * 4 + [False] * 2


def test_a_program_that_waits_behind_itself_is_drawn_once_and_as_no_deadlock():
    graph = wait_graph([wait("p", "x", "holder"), wait("p", "x", "p", how="ahead")])
    assert ([arrow["cycle"] for arrow in graph["arrows"]], graph["drawn"]) == ([False, False], 2)


def test_programs_that_alternate_in_a_queue_are_no_deadlock():
    waits = wait("p", "x", "holder"), wait("q", "x", "p", how="ahead"), wait("p", "x", "q", how="ahead")
    assert not any(arrow["cycle"] for arrow in wait_graph(waits)["arrows"])


def test_a_program_that_waits_for_its_own_lock_is_a_cycle():
    assert [arrow["cycle"] for arrow in wait_graph([wait("p", "x", "p")])["arrows"]] == [True, True]


def test_a_remote_client_has_no_process_id():
    boxes = wait_graph([{**wait("web@10.0.0.9/p", "x", "q"), "pid": 0}])["boxes"]
    assert [box["detail"] for box in boxes if box["kind"] == "program"] == ["pid 1 on a", "via a"]


def test_any_graph_is_small_and_no_boxes_share_a_place():
    for seed in range(20):
        rng = random.Random(seed)
        names = [str(n) for n in range(rng.choice((3, 10, 300)))]
        boxes = wait_graph([wait(*rng.choices(names, k=rng.randint(2, 6))) for _ in range(200)])["boxes"]
        assert len({(box["row"], box["column"]) for box in boxes}) == len(boxes) < 3 * MAX_BOXES


def test_a_program_stands_to_the_right_of_all_that_it_waits_for():
    waits = wait("victim", "x", "root"), wait("victim", "y", "middle"), wait("middle", "z", "root")
    columns = {box["title"]: box["column"] for box in wait_graph(waits)["boxes"]}
    assert columns == {"root": 0, "x": 1, "z": 1, "middle": 2, "y": 3, "victim": 4}


def test_no_arrow_runs_through_a_box_or_along_an_unrelated_arrow():
    for seed in range(40):
        rng = random.Random(seed)
        names = [str(n) for n in range(rng.choice((3, 10, 30)))]
        graph = wait_graph([wait(*rng.choices(names, k=rng.randint(3, 4))) for _ in range(rng.randint(1, 12))])
        cells, users = [(box["column"], box["row"]) for box in graph["boxes"]], {}
        for arrow in graph["arrows"]:
            start, end, way = cells[arrow["from"]], cells[arrow["to"]], list(map(tuple, arrow["way"]))
            assert {other[0] - one[0] for one, other in pairwise([start, *way, end])} in ({-1}, {1})
            assert graph["boxes"][arrow["from"]]["group"] == graph["boxes"][arrow["to"]]["group"]
            for cell in way:
                assert cell not in cells
                assert users.setdefault(cell, (min(start, end), start > end)) == (min(start, end), start > end)
