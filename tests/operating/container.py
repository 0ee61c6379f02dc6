"""A container in which systemd is process 1.

It sees this machine's programs, read-only. Its ``/etc``, ``/run``, ``/var``, ``/usr/local``, network and control
group are its own. Of this machine's units it knows none.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT, needs
from tests.waiting import until

SYSTEMD = "/lib/systemd/systemd"
AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"
EARLY = "[Unit]\nDefaultDependencies=no\n"
ETC = {
    "passwd": "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n",
    "group": "root:x:0:\nnogroup:x:65534:\n",
    "machine-id": "1" * 32 + "\n",
    "systemd/journald.conf": "[Journal]\nReadKMsg=no\nAudit=\n",
    "systemd/system/sysinit.target": EARLY,
    "systemd/system/multi-user.target": f"{EARLY}AllowIsolate=yes\nWants=systemd-journald.service\n",
    "systemd/system/systemd-journald.service": f"{EARLY}[Service]\nType=notify\nExecStart={SYSTEMD}-journald\n"
    "StandardOutput=null\n",
}
ENV = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "container": "bwrap",
    "SYSTEMD_UNIT_PATH": "/etc/systemd/system:/usr/local/lib/systemd/system",
    "SYSTEMD_GENERATOR_PATH": "/etc/none",
}


class Container:
    def __init__(self, pid):
        self.pid = pid

    def attempt(self, script):
        command = [
            "nsenter",
            "-t",
            str(self.pid),
            "-m",
            "-u",
            "-i",
            "-n",
            "-p",
            "-C",
            "-r",
            "-w",
            "sh",
            "-ec",
            script,
        ]
        return subprocess.run(
            command, env=ENV, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120
        )

    def __call__(self, script):
        """Run a script as root, and return its output."""
        done = self.attempt(script)
        assert done.returncode == 0, done.stdout + done.stderr + self.attempt("journalctl -n 40").stdout
        return done.stdout.strip()

    def write(self, path, text):
        self(f"mkdir -p {Path(path).parent}; cat > {path} <<'END'\n{text}\nEND")


@contextlib.contextmanager
def control_group():
    """A new one below that of this process."""
    try:
        mount = next(
            line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line
        )
        own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
        group = tempfile.mkdtemp(prefix="vsync-test-", dir=mount + own)
    except (StopIteration, OSError) as e:
        pytest.skip(f"no control group can be made here: {e!r}")
    try:
        yield group
    finally:
        until(lambda: "populated 0" in Path(group, "cgroup.events").read_text(), "the end of the container")
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)


def bubblewrap(etc, group, name):
    command = ["sh", "-ec", f'echo $$ > {group}/cgroup.procs; exec "$@"', "-", "bwrap", "--die-with-parent"]
    command += [f"--unshare-{kind}" for kind in ("pid", "net", "ipc", "uts", "cgroup")]
    command += ["--as-pid-1", "--new-session", "--hostname", name, "--chdir", "/"]
    for power in ("SYS_BOOT", "SYS_TIME", "SYS_MODULE", "SYS_RAWIO", "AUDIT_CONTROL", "AUDIT_READ", "SYSLOG"):
        command += ["--cap-drop", f"CAP_{power}"]
    command += ["--proc", "/proc", "--dev", "/dev"]
    for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/sys", "/proc/sys"):
        command += ["--ro-bind-try", path, path]
    command += ["--bind", etc, "/etc", "--bind", group, "/sys/fs/cgroup"]
    for path in ("/run", "/var", "/usr/local"):
        command += ["--tmpfs", path]
    for path in ("/tmp", "/var/tmp", "/dev/shm"):
        command += ["--perms", "1777", "--tmpfs", path]
    for path in (sys.base_prefix, sys.prefix, ROOT):
        if str(path) != "/usr":
            command += ["--dir", path, "--ro-bind", path, path]
    return command


@contextlib.contextmanager
def booted(folder, name):
    needs(programs=["bwrap", "nsenter", SYSTEMD])
    if os.geteuid() != 0 or sys.base_prefix == "/usr/local":
        pytest.skip("needs root, and a Python outside /usr/local")
    for path, text in ETC.items():
        (folder / "etc" / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / "etc" / path).write_text(text)
    with control_group() as group, (folder / "info").open("w") as info:
        command = bubblewrap(folder / "etc", group, name)
        trial = subprocess.run(
            [*command, *AS_NOBODY.split(), sys.executable, "-c", "import vsync"],
            env=ENV,
            capture_output=True,
            text=True,
        )
        if trial.returncode:
            pytest.skip(f"A user cannot run this Python in a container: {trial.stderr}")
        command += ["--info-fd", str(info.fileno()), SYSTEMD, "--unit=multi-user.target"]
        quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        with subprocess.Popen(command, env=ENV, pass_fds=[info.fileno()], **quiet):
            until(lambda: "}" in (folder / "info").read_text(), "the container")
            host = Container(json.loads((folder / "info").read_text())["child-pid"])
            try:
                # Before that, its root folder may still be the machine's.
                until(lambda: Path(f"/proc/{host.pid}/comm").read_text() == "systemd\n", "process 1")
                until(lambda: host.attempt("systemctl is-active systemd-journald").returncode == 0, "systemd")
                yield host
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(host.pid, signal.SIGKILL)
