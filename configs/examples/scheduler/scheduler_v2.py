"""Version 2 of the scheduler has a new kind of write: the leader removes finished jobs from the board.

It can replace version 1 one program at a time. See docs/embedding.md.
"""

import contextlib

from scheduler import Board, Scheduler, log, main

import vsync


class PruningBoard(Board):
    def apply_prune(self) -> int:
        """Remove the finished jobs, and return their number."""
        before = len(self.jobs)
        self.jobs = {name: job for name, job in self.jobs.items() if not job["done"]}
        return before - len(self.jobs)


class PruningScheduler(Scheduler):
    version = 2
    board_class = PruningBoard

    def plan(self, term: int) -> None:
        super().plan(term)
        with contextlib.suppress(vsync.OutdatedMember):  # version 1 is still running, so nothing was written
            if count := self.write("prune", version=2):
                log.info("pruned %d", count)


if __name__ == "__main__":
    main(PruningScheduler)
