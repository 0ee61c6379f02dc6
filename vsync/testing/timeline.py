"""Events as a table with one column per node."""

from __future__ import annotations

from collections.abc import Sequence

from vsync.testing.observations import Event


def timeline(events: Sequence[Event], nodes: int, lines: int) -> list[str]:
    """Return the last ``lines`` lines of the table. Deliveries of one node in a row share a line."""
    rows = _rows(events)[-lines:]
    width = max(22, min(44, 180 // max(nodes, 1)))
    head = "time ms".rjust(11) + "  " + "".join(f"node {n}".ljust(width) for n in range(1, nodes + 1))
    indent = {node: " " * (width * (node - 1)) for _, node, _ in rows}
    return [head.rstrip(), *(f"{time / 1000:11.3f}  {indent[node]}{text}" for time, node, text in rows)]


def _rows(events: Sequence[Event]) -> list[tuple[int, int, str]]:
    """(time, node, text); what the nodes send and deliver between two other events is drawn together."""
    rows: list[tuple[int, int, str]] = []
    pending: dict[tuple[str, int], list[Event]] = {}

    def flush() -> None:
        for batch in pending.values():
            first, last = batch[0], batch[-1]
            text = first.text() if first is last else f"{first.text()} .. {last.text()} ({len(batch)})"
            rows.append((first.time, first.who.node, text))
        pending.clear()

    for event in events:
        if event.is_batched:
            pending.setdefault((type(event).__name__, event.who.node), []).append(event)
            continue
        flush()
        rows.append((event.time, event.who.node, event.text()))
    flush()
    return rows
