"""Keeps a sandbox, that is, a set of namespaces and control groups, until its standard input closes.

    python keeper.py NAME

It prints the id of the sandbox's process 1, and then its control groups, on one line. The kernel closes the pipe
however a test ends, so even a pytest that is killed leaves nothing behind. It imports only the standard library.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

REMOVAL_S = 120
#: A kubelet sets these for the whole machine, unless they already have these values. Plain files hide them.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
NAMESPACES = "--cgroup", "--ipc", "--mount", "--net", "--pid", "--uts"


def hierarchies():
    """Return the control group of this process in each hierarchy of cgroup v1, by the hierarchy's controllers."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {controllers: mount_point(controllers) / path[1:] for _, controllers, path in rows if controllers}


def mount_point(controllers):
    return Path("/sys/fs/cgroup", controllers.removeprefix("name="))


def sealing_commands():
    yield "mount -o remount,bind,ro /"
    yield "mount -t tmpfs -o mode=755 none /run"  # this hides the sockets of the machine's own engines
    yield "umount --lazy /sys; mount -t sysfs -o ro none /sys; mount -t tmpfs none /sys/fs/cgroup"
    for controllers in hierarchies():  # in a new cgroup namespace, these mounts show only the sandbox's groups
        options, target = controllers.replace("name=", "none,name="), mount_point(controllers)
        yield f"mkdir {target}; mount -t cgroup -o {options} none {target}"
    yield "mount --bind /proc/sys /proc/sys; mount --bind /proc/sys/net /proc/sys/net"
    yield "mount -o remount,bind,ro /proc/sys"
    for name, value in KERNEL_SETTINGS.items():
        yield f"file=$(mktemp -p /run); echo {value} > $file; mount --bind $file /proc/sys/{name}"
    yield "ip link set lo up"


def joining(groups):
    """Return the prefix that runs a command in these control groups."""
    script = 'for group in $0; do echo 0 > $group/tasks; done; exec "$@"'
    return ["sh", "-ec", script, " ".join(map(str, groups))]


def create(group):
    group.mkdir()
    for name in ("cpuset.cpus", "cpuset.mems"):  # they are empty at first, which admits no process
        if (group / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def remove(groups):
    """A control group can be removed only when its last process has exited."""
    deadline = time.monotonic() + REMOVAL_S
    while left := [Path(path) for group in groups for path, _, _ in os.walk(group, topdown=False)]:
        if time.monotonic() > deadline:
            sys.exit(f"these control groups are still in use: {left}")
        for path in left:
            with contextlib.suppress(OSError):
                if (state := path / "freezer.state").exists():
                    state.write_text("THAWED")  # a frozen process cannot even be killed
                path.rmdir()
        time.sleep(0.1)


def keep(name):
    groups = [parent / name for parent in hierarchies().values()]
    with contextlib.ExitStack() as stack:
        stack.callback(remove, groups)
        for group in groups:
            create(group)
        # When process 1 exits, the kernel kills all others. While it ignores SIGCHLD, orphans leave no zombies.
        script = "\n".join([*sealing_commands(), "echo sealed", "exec env --ignore-signal=CHLD sleep infinity"])
        command = [*joining(groups), "setpriv", "--pdeathsig=KILL", "unshare", *NAMESPACES]
        command += ["--kill-child", "--mount-proc", "sh", "-ec", script]
        outer = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        if not outer.stdout.readline():
            sys.exit("the sandbox could not be sealed")
        first = int(Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text())
        stack.callback(signal.pidfd_send_signal, os.pidfd_open(first), signal.SIGKILL)
        print(first, *groups, flush=True)
        sys.stdin.read()
    outer.wait()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    keep(sys.argv[1])
