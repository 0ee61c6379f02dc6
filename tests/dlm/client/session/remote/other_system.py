"""``python other_system.py PLATFORM PROGRAM [ARGUMENT...]`` runs Python text without what only Linux has.

This simulates macOS, or Windows for the platform ``win32``. The program can call ``sleep_machine(seconds)``.
"""

import asyncio  # libraries choose their implementation for the real system
import ctypes
import errno
import fcntl
import mmap
import os
import resource
import select
import selectors
import signal
import socket
import sys
import sysconfig
import tempfile
import time
import urllib.request  # noqa: F401

import zmq  # noqa: F401

#: The prefixes of names that Python lacks on some or all versions of macOS.
LINUX_NAMES = {
    errno: "ENONET ENOKEY EREMOTEIO EBADFD EUCLEAN",
    fcntl: "F_ADD_SEALS F_GET_SEALS F_SEAL F_SETPIPE F_GETPIPE F_SETSIG",
    os: """EFD_ MFD_ O_PATH O_TMPFILE O_NOATIME P_PIDFD eventfd fdatasync getrandom getres getxattr memfd pidfd
        pipe2 posix_fa sched_getaff sched_set setns setres splice timerfd unshare waitid""",
    resource: "prlimit RLIMIT_RT RLIMIT_NICE RUSAGE_THREAD",
    select: "epoll EPOLL POLLRDHUP",
    signal: "SIGPOLL SIGPWR SIGRT SIGSTKFLT pidfd sigtimedwait sigwaitinfo",
    socket: """AF_NETLINK MSG_CMSG MSG_ERRQUEUE MSG_MORE MSG_NOSIGNAL SCM_CREDENTIALS SOCK_CLOEXEC SOCK_NONBLOCK
        SO_PASSCRED SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT""",
    time: "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
}
#: What Windows lacks in addition.
POSIX_MODULES = "fcntl grp pwd resource syslog termios"
POSIX_NAMES = {
    mmap: "MADV_ MAP_ PROT_",
    os: """O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK WNOHANG chown fchmod fchown fork get_blocking getegid geteuid
        getgid getgroups getloadavg getpg getuid killpg mkfifo nice posix_spawn pread pwrite register_at_fork sched_
        set_blocking setgid setsid setuid statvfs sysconf uname wait3 wait4""",
    select: "POLL poll",
    signal: """SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGTSTP SIGTT SIGUSR SIGWINCH
        SIG_BLOCK SIG_SETMASK SIG_UNBLOCK alarm pause pthread_ setitimer sigwait""",
    socket: "AF_UNIX CMSG_ MSG_DONTWAIT SCM_ SO_REUSEPORT recv_fds send_fds",
    time: "CLOCK_ clock_get",
}
LONGEST_SOCKET_PATH = 103
SOCKET_BUFFER = 4096  #: Linux doubles it, which gives the size on macOS

UNIX = socket.AF_UNIX
read_clock, make_pair, slept_ns = time.clock_gettime_ns, socket.socketpair, []


def sleep_machine(seconds):
    slept_ns.append(seconds * 10**9)


def clock_gettime_ns(clock):
    return read_clock(clock) + (sum(slept_ns) if clock == time.CLOCK_MONOTONIC_RAW else 0)


def small_socketpair(*args):
    pair = make_pair(*args)
    for end in pair:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER)
    return pair


def audit(event, args):
    match event, args:
        case "open" | "os.listdir" | "os.scandir", (str() | bytes() | os.PathLike() as path, *_):
            if os.fsdecode(path).startswith(("/proc", "/sys", "/dev/shm")):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        case "socket.bind" | "socket.connect", (_, str() | bytes() as path):
            if os.fsdecode(path).startswith("\0") or len(os.fsencode(path)) > LONGEST_SOCKET_PATH:
                raise OSError(errno.EINVAL, "abstract or too long", path)
        case "ctypes.dlsym", (ctypes.CDLL(), "memfd_create" | "prctl" | "setns" | "malloc_trim" as name):
            raise AttributeError(name)
        case "ctypes.dlopen", (None,) if sys.platform == "win32":
            raise TypeError("Windows cannot load the running program as a library")


def remove(names):
    for module, prefixes in names.items():
        for name in dir(module):
            if name.startswith(tuple(prefixes.split())):
                delattr(module, name)


if __name__ == "__main__":
    sysconfig.get_config_vars()
    asyncio.new_event_loop().close()  # since Python 3.14, asyncio chooses its implementation at the first use
    remove(LINUX_NAMES)
    time.clock_gettime_ns, socket.socketpair = clock_gettime_ns, small_socketpair
    tempfile._O_TMPFILE_WORKS = False
    selectors.DefaultSelector = selectors.SelectSelector
    sys.platform = sys.argv.pop(1)
    if sys.platform == "win32":
        remove(POSIX_NAMES)
        sys.modules.update(dict.fromkeys(POSIX_MODULES.split()))
        socket.socketpair = lambda: make_pair(UNIX)  # asyncio needs it, and Windows emulates it
    sys.addaudithook(audit)
    exec(sys.argv.pop(1), {"sleep_machine": sleep_machine, "sys": sys})
