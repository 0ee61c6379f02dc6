"""``python -m tests.lab.lock_bench.checkouts`` measures the daemons of the directories that it is given."""

from pathlib import Path

import pytest

import dlm
from tests.lab.lock_bench import checkouts

ROOT = Path(dlm.__file__).parents[1]
WASTE_US = 30_000
WASTEFUL = f"""
import time
from dlm.node.service import DlmService

def request(*args, original=DlmService.request):
    until = time.thread_time() + {WASTE_US / 1e6}
    while time.thread_time() < until:
        pass
    original(*args)

DlmService.request = request
"""


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_a_wasteful_checkout_costs_more(tmp_path, capsys):
    for package in ("vsync", "dlm"):
        (tmp_path / package).symlink_to(ROOT / package)
    (tmp_path / "sitecustomize.py").write_text(WASTEFUL)
    assert checkouts.main([str(ROOT), str(tmp_path), "--rounds", "1"]) == 0
    base, wasteful = (line.split() for line in capsys.readouterr().out.splitlines()[-2:])
    assert float(wasteful[-2]) > WASTE_US
    assert float(wasteful[-1]) > float(base[-1]) == 1


def test_a_directory_without_the_packages_is_refused(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        checkouts.main([str(tmp_path)])
    assert "has no vsync/daemon.py; give the top directory of a checkout" in capsys.readouterr().err
