"""docs/frameworks.md, with the real workers and Redis."""

import pytest

from tests.frameworks.pages import PATIENCE_S, Page, lines, needs
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]

SEND = {
    "celery": "import tasks\n"
    "for _ in range({count}): tasks.import_feed.apply_async({args}, soft_time_limit={limit})",
    "rq": "import redis, rq\nqueue = rq.Queue(connection=redis.Redis('127.0.0.1', {port}))\n"
    "for _ in range({count}): queue.enqueue('jobs.import_feed', *{args}, job_timeout={limit})",
}


@pytest.mark.parametrize(
    ("queue", "commands", "too_long"),
    [("celery", 1, "raised unexpected: SoftTimeLimitExceeded"), ("rq", 2, "JobTimeoutException: ")],
    ids=["celery", "rq"],
)
def test_tasks_take_turns_after_time_limits_and_a_restart(
    queue, commands, too_long, cluster, locks, programs, redis_port
):
    needs(queue)
    page = Page("celery", {"6379": redis_port})
    page.write_files()
    workers = [programs.start(*page.command(queue)) for _ in range(commands)]

    def send(*args, count=1, limit=PATIENCE_S):
        programs.run("python", "-c", SEND[queue].format(args=args, count=count, limit=limit, port=redis_port))

    def limits():
        return sum(worker.log.read_text().count(too_long) for worker in workers)

    def exceed_limit(feed):
        before = limits()
        send(feed, PATIENCE_S, limit=2)
        until(lambda: limits() > before, "the time limit")
        return lines(f"{feed}.log")

    assert until(lambda: exceed_limit("slow"), "a time limit in the block") == ["begin"]
    with locks.lock("feeds/slow", timeout=PATIENCE_S):
        assert exceed_limit("slow") == ["begin"]
        until(lambda: not locks.show("feeds/slow").waiters, "the withdrawal")

    locks.acquire("feeds/news", on_lost=lambda *_: None)
    send("news", 0.05, count=6)
    until(lambda: len(locks.show("feeds/news").waiters) == 2, "two tasks that wait")
    cluster.kill("a")
    cluster.restart("a")
    until(lambda: len(lines("news.log")) >= 12, "all tasks")
    assert lines("news.log") == ["begin", "end"] * 6
