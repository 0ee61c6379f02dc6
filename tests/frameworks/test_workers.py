"""docs/frameworks.md, with the real uvicorn, APScheduler and Alembic."""

import os
import re
import signal
from pathlib import Path

import pytest

from tests.frameworks.one_node import alive
from tests.frameworks.pages import PATIENCE_S, Page, lines, needs
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live]

#: It notes each run, and lasts until all three workers have reached the lock.
MIGRATION = """
import time
import dlm, sqlalchemy
from alembic import op

revision, down_revision = "1", None

def upgrade():
    print("migrating", file=open("migrations.log", "a"), flush=True)
    with dlm.connect() as locks:
        while len(locks.contenders("site/migrations")) < 2:
            time.sleep(0.05)
    op.create_table("orders", sqlalchemy.Column("id", sqlalchemy.Integer))
"""
EVERY_SECOND = {
    "minute=0": 'second="*"',
    "hours=1": "seconds=1",
    "sends the digest": "sends the digest of {held.value[:23].decode()}",  # the record has the second of the call
}


def test_three_workers_migrate_schedule_and_lead_once_through_a_kill_and_sigterm(locks, programs):
    needs("alembic", "apscheduler", "fastapi", "uvicorn")
    programs.run("alembic", "init", "migrations")
    settings = Path("alembic.ini")
    settings.write_text(
        re.sub(r"(?m)^sqlalchemy.url.*", "sqlalchemy.url = sqlite:///site.db", settings.read_text())
    )
    Path("migrations/versions/1_orders.py").write_text(MIGRATION)
    page = Page("workers", {"8000": free_ports(1)[0], **EVERY_SECOND})
    page.write_files()
    server = programs.start(*page.command("uvicorn"))

    def found(pattern):
        return re.findall(pattern, server.log.read_text())

    def leaders():
        return [int(pid) for pid in found(r"(\d+) leads")]

    def digests():
        return found(r"digest of ran (\S{19})")

    def wait_for_three_candidates_and_more_digests():
        until(lambda: len(locks.election("site/leader").candidates()) == 2, "two standby candidates", PATIENCE_S)
        before = len(digests())
        until(lambda: len(digests()) >= before + 3, "three more digests", PATIENCE_S)

    wait_for_three_candidates_and_more_digests()
    (first,) = leaders()

    os.kill(first, signal.SIGKILL)
    until(lambda: len(leaders()) == 2, "the next leader", PATIENCE_S)
    wait_for_three_candidates_and_more_digests()  # uvicorn replaces the worker
    _, second = leaders()
    assert alive(second)

    server.terminate()
    assert server.wait(PATIENCE_S) == 0
    assert [int(pid) for pid in found(r"(\d+) steps down")] == leaders()[1:]
    assert locks.election("site/leader").leader() is None
    assert lines("migrations.log") == ["migrating"]
    assert len(set(digests())) == len(digests())
