"""Control groups whose members together have the weight of one daemon, and a limit on their CPU time."""

import contextlib
import re
import subprocess
import tempfile
from pathlib import Path

from tests.machines.rig import NICE

CONTROLLER = Path("/sys/fs/cgroup/cpu")
SHARES = round(1024 * 1.25 ** -int(NICE))  #: the scheduler's weight for the priority of a daemon
#: Waits until its input is closed and the group is empty, so that even a killed trial leaves no group behind.
REMOVER = 'cat; for _ in $(seq 600); do rmdir "$0" 2> /dev/null && exit; sleep 0.1; done; rmdir "$0"'


@contextlib.contextmanager
def control_group(cpus=1):
    """Yield the file with which a process joins the group. All members must exit before the block ends.

    Raises ``OSError`` without root or without the ``cpu`` controller of cgroup version 1.
    """
    own = re.search(r"(?m)^\d+:(?:\w+,)*cpu(?:,\w+)*:/(.*)", Path("/proc/self/cgroup").read_text())
    if own is None:
        raise OSError("the cpu controller of cgroup version 1 is not mounted")
    group = Path(tempfile.mkdtemp(prefix="vsync-trial-", dir=CONTROLLER / own[1]))
    with subprocess.Popen(["sh", "-c", REMOVER, group], stdin=subprocess.PIPE, start_new_session=True):
        (group / "cpu.shares").write_text(str(SHARES))
        period_us = int((group / "cpu.cfs_period_us").read_text())
        (group / "cpu.cfs_quota_us").write_text(str(round(cpus * period_us)))
        yield group / "cgroup.procs"


@contextlib.contextmanager
def cpu_limit(pid, cpus):
    """Limit a running process during the block, as a container's limit does. The process may exit meanwhile."""
    with control_group(cpus) as members:
        members.write_text(str(pid))
        try:
            yield
        finally:
            for member in members.read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    (members.parent.parent / members.name).write_text(member)
