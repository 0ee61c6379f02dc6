"""A conflict is a critical finding for as long as somebody repeats it."""

from tests.vsync.some_statuses import cluster, key_store
from vsync.cluster.management import conflict_board
from vsync.monitoring.health import Level, findings


def test_a_conflict_is_critical_is_logged_once_and_expires(caplog, monkeypatch):
    board = conflict_board.ConflictBoard()
    for kind in ["other_cluster", "other_list"] * 2:
        board.note("10.0.0.9:7410", kind)
    found = findings(cluster() | {"key_store": key_store(conflicts=board.rows())})
    assert {each.code: each.level for each in found} == dict.fromkeys(
        ["second_cluster", "node_lists_diverged"], Level.CRITICAL
    )
    assert len(caplog.records) == 2
    monkeypatch.setattr(conflict_board, "SHOWN_S", 0)
    assert board.rows() == []


def test_the_board_is_bounded():
    board = conflict_board.ConflictBoard()
    for port in range(2 * conflict_board.MOST_ROWS):
        board.note(f"10.0.0.9:{port}", "other_cluster")
    assert len(board.rows()) == conflict_board.MOST_ROWS
