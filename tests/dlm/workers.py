"""Workers of shards for tests, each in a thread."""

import threading

from tests.waiting import until


class Worker:
    """Serves its share until its client is closed. While ``hands_over`` is clear, no ``serve`` returns."""

    def __init__(self, pool, locks, name, count, data=None, **options):
        self.shards, self.served, self.hands_over = locks.shards(name, count, **options), {}, threading.Event()
        self.hands_over.set()
        self.running = pool.submit(self.shards.run, self._serve, data)

    def _serve(self, shard):
        self.served[shard.number] = shard
        shard.ending.wait()
        self.hands_over.wait(60)
        del self.served[shard.number]

    def fences(self):
        """Return the token of each valid shard by its number."""
        return {number: shard.fence for number, shard in self.served.copy().items() if shard.valid}

    def until_it_has(self, count):
        until(lambda: len(self.served) == len(self.fences()) == count, f"{count} shards")
        return self.fences()
