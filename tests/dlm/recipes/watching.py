"""For tests of observers."""

import threading
from queue import SimpleQueue

import dlm

LONG_S = 60


class Watcher:
    """Collects in a thread what an iterator yields, and at last its exception."""

    def __init__(self, changes):
        self._seen = SimpleQueue()
        threading.Thread(target=self._collect, args=(changes,), daemon=True).start()

    def _collect(self, changes):
        try:
            for each in changes:
                self._seen.put(each)
        except dlm.DLMError as error:
            self._seen.put(error)

    def next(self, timeout=LONG_S):
        return self._seen.get(timeout=timeout)


def ordered_messages(cluster):
    """Return how many messages the nodes of an in-memory cluster have sent through the ring."""
    return sum(cluster._status(node)["ring"]["counters"].get("messages_tx", 0) for node in cluster.nodes)
