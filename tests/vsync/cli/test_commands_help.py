"""``vsync --help``."""

import re
import subprocess
import sys

from vsync.cli import cli, run


def test_the_help_groups_every_command_once_with_the_daily_ones_first(capsys):
    assert run(["--help"]) == 0
    sections = capsys.readouterr().out.partition("\nOptions:\n")[2].split("\n\n")[1:]
    names = [re.findall(r"(?m)^  (\w+)  +\S", section) for section in sections]
    assert len(names) > 1
    assert names[0][:2] == ["status", "check"]
    assert sorted(name for section in names for name in section) == sorted(cli.commands)


def test_the_help_imports_no_command():
    program = """
import sys
from vsync.cli import run
before = set(sys.modules)
run(["--help"])
sys.exit([name for name in sys.modules.keys() - before if name.startswith("vsync")] or 0)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
