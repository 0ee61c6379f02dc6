"""Starts ``vsyncd``, ``vsync`` and ``dlm`` as forks of a server that has already imported them (``pytest --fork``).

The long tests start thousands of these programs, and imports are most of their CPU time. ``install`` changes
``subprocess.Popen``, so tests and rigs need not know. The fork becomes a real child of the caller, with its own
streams, environment and command line. A call that needs anything else starts a new interpreter as usual.

This file is also the server's program. It imports no other test code, because it serves the last release too.
"""

import atexit
import ctypes
import functools
import gc
import importlib
import importlib.metadata
import inspect
import os
import pickle
import pkgutil
import re
import runpy
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

MODULES = (
    "vsync",
    "dlm",
    "vsync.daemon",
    "dlm.testing.cuttable_daemon",
    "tests.lab.locks.power_cuts.daemon",
    "tests.lab.locks.power_cuts.writer",
)
SCRIPTS = ("vsync", "dlm", "vsyncd")
PRELOADED_PACKAGES = (
    "vsync.cli", "vsync.monitoring.health", "vsync.cluster.setup", "vsync.cluster.management", "vsync.transport",
    "vsync.ipc", "dlm.cli",
)  # fmt: skip
STARTS_A_DAEMON = {"init", "join", "restore", "move", "up"}
REAL_STARTS = 4  #: a server pays off only in an environment that is used more often than this
HASH_SEEDS = 2  #: servers take turns, so that the nodes of a cluster do not all iterate over sets in the same order

PR_SET_PDEATHSIG, PR_SET_NAME, PR_SET_MM, PR_SET_CHILD_SUBREAPER = 1, 15, 35, 36
PR_SET_MM_MAP, CLONE_NEWNS, MS_REC_SLAVE, MNT_DETACH = 14, 0x20000, 0x84000, 2

_libc = ctypes.CDLL(None, use_errno=True)
_execute_child = subprocess.Popen._execute_child
_lock = threading.Lock()
_starts, _servers, _kept = Counter(), {}, []


def libc(function, *arguments):
    if getattr(_libc, function)(*arguments):
        raise OSError(ctypes.get_errno(), f"{function} failed: {os.strerror(ctypes.get_errno())}")


# The caller


def install(server=None):
    """Let ``Popen`` fork the programs that it can: through this socket, or else through servers of its own."""
    owner = os.getpid()

    def execute_child(popen, *arguments):
        call = inspect.signature(_execute_child).bind(popen, *arguments).arguments
        request = _request(call) if os.getpid() == owner else None
        if request:
            with _lock:
                if channel := server or _server_for(request):
                    popen.pid, popen._child_created = _spawn(channel, request, _streams(call)), True
                    ends = "p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"
                    return popen._close_pipe_fds(*(call[end] for end in ends))
        return _execute_child(popen, *arguments)

    subprocess.Popen._execute_child = execute_child


def is_installed():
    return subprocess.Popen._execute_child is not _execute_child


def _streams(call):
    return [
        number if call[end] == -1 else call[end] for number, end in enumerate(("p2cread", "c2pwrite", "errwrite"))
    ]


def _request(call):
    """Describe the process that this call of ``Popen`` asks for. Return ``None`` if a fork cannot provide it."""
    preexec = call["preexec_fn"]
    is_special = (
        any(call[option] for option in ("shell", "executable", "pass_fds", "uid", "gid", "gids"))
        or call["umask"] != -1
        or not call["close_fds"]
        or (preexec and not getattr(preexec, "__qualname__", "").startswith("die_with_parent."))
        or any(map(os.isatty, _streams(call)))
    )
    if is_special or not isinstance(call["args"], list | tuple):
        return None
    words, netns = [os.fsdecode(word) for word in call["args"]], None
    if words[:3] == ["ip", "netns", "exec"] and not Path("/etc/netns", words[3]).exists():
        netns, words = words[3], words[4:]
    cwd = os.path.abspath(call["cwd"] or ".")
    match words:
        case [sys.executable, "-P", "-m", module, *arguments] if module in MODULES:
            import_path = None
        case [sys.executable, "-m", module, *arguments] if module in MODULES:
            import_path = cwd
        case [script, *arguments] if _is_our_script(Path(script)):
            module, import_path = None, None
        case _:
            return None
    environment = os.environ if call["env"] is None else call["env"]
    if any(Path(path, "sitecustomize.py").exists() for path in environment.get("PYTHONPATH", "").split(":")):
        return None
    return {
        "words": words,
        "module": module,
        "arguments": arguments,
        "import_path": import_path,
        "cwd": cwd,
        "env": {os.fsdecode(name): os.fsdecode(value) for name, value in environment.items()},
        "netns": netns,
        "new_session": call["start_new_session"],
        "group": os.getpgrp() if call["process_group"] == -1 else call["process_group"],
        "death_signal": int(inspect.getclosurevars(preexec).nonlocals["number"]) if preexec else 0,
    }


def _is_our_script(path):
    if path.name not in SCRIPTS or not path.is_absolute() or not path.is_file():
        return False
    return path.read_bytes().startswith(os.fsencode(f"#!{Path(sys.executable).parent}/python"))


def _server_for(request):
    """Return a server that has inherited what a new interpreter would, or ``None`` if none pays off yet."""
    read_at_start = ("PYTHON", "LANG", "LC_", "LD_", "TZ", "OPENSSL", "TMP")
    variables = {name: value for name, value in request["env"].items() if name.startswith(read_at_start)}
    thread = Path("/proc/thread-self")
    inherited = (
        *sorted(variables.items()),
        request["import_path"],
        *re.findall(r"(?m)^(?:Umask|Uid|Gid|SigBlk|SigIgn|Cpus_allowed):.*", (thread / "status").read_text()),
        (thread / "limits").read_text(),
        *(os.readlink(thread / "ns" / kind) for kind in ("net", "mnt", "uts")),
    )
    _starts[inherited] += 1
    if _starts[inherited] <= REAL_STARTS:
        return None
    key = inherited, _starts[inherited] % HASH_SEEDS
    if key not in _servers:
        _servers[key], theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        atexit.register(_servers[key].close)  # the server exits when this socket closes
        with theirs:
            command = [sys.executable, "-P", __file__, request["import_path"] or ""]
            os.posix_spawn(command[0], command, variables, file_actions=[(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)])
    return _servers[key]


def own_descriptors():
    """Return those of the connections to the servers. Any test may happen to open one, which then stays open."""
    return {channel.fileno() for channel in _servers.values()}


def _spawn(channel, request, streams):
    """Return the pid of the new process. It is an orphan for a moment, and this process adopts it."""
    ours, theirs = socket.socketpair()
    libc("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        with ours:
            with theirs:
                socket.send_fds(channel, [pickle.dumps(request)], [*streams, theirs.fileno()])
            answer = ours.recv(32)
    finally:
        libc("prctl", PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
    assert answer, f"the fork server could not start {request['words']}"
    return int(answer)


# The server


def preload():
    gc.disable()
    # Otherwise each daemon would search all installed packages for its services.
    importlib.metadata.entry_points = functools.cache(importlib.metadata.entry_points)
    importlib.metadata.entry_points(group="vsync.services")
    names = ["vsync.daemon", "dlm.plugin", "dlm.node.service", "rich.console", "rich.table", "encodings.idna"]
    root = Path(importlib.import_module("vsync").__file__).parents[1]
    for package in PRELOADED_PACKAGES:
        if not root.joinpath(*package.split(".")).is_dir():  # the last release has another layout
            continue
        path = importlib.import_module(package).__path__
        names += [module.name for module in pkgutil.walk_packages(path, f"{package}.")]
    for name in names:
        importlib.import_module(name)
    gc.freeze()  # a collection in a fork would copy all shared pages
    gc.enable()


def _fork_own_daemons():
    """Prepare a command that has not run yet, so that the daemons which it starts are forks too."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork():
        theirs.close()
        install(ours)
        return
    ours.close()
    serve(theirs)


def serve(channel):
    """Fork a program for each request. This never returns."""
    with open(os.devnull, "r+") as null:
        for number in range(3):
            os.dup2(null.fileno(), number)
    while True:
        message, descriptors, _, _ = socket.recv_fds(channel, 1 << 18, 4)
        if not message:
            os._exit(0)
        if not (parent := os.fork()):
            break
        os.waitpid(parent, 0)
        for descriptor in descriptors:
            os.close(descriptor)
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    channel.close()
    while os.getppid() == parent:
        time.sleep(0.001)
    request = pickle.loads(message)
    _take_streams(descriptors[:3])
    _take_surroundings(request)
    with socket.socket(fileno=descriptors[3]) as caller:
        caller.send(b"%d" % os.getpid())
    run(request["module"], [request["words"][0], *request["arguments"]])


def _take_streams(descriptors):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        _kept.append(before := getattr(sys, name))
        buffering = 1 if name == "stderr" or before.write_through else -1
        stream = os.fdopen(number, before.mode, buffering, before.encoding, before.errors, "\n", closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _take_surroundings(request):
    if request["netns"]:  # the same steps as ``ip netns exec``
        with Path("/run/netns", request["netns"]).open() as namespace:
            libc("setns", namespace.fileno(), 0)
        libc("unshare", CLONE_NEWNS)
        libc("mount", b"", b"/", b"none", MS_REC_SLAVE, None)
        libc("umount2", b"/sys", MNT_DETACH)
        libc("mount", b"sysfs", b"/sys", b"sysfs", 0, None)
    if request["new_session"]:
        os.setsid()
    else:
        os.setpgid(0, request["group"])
    libc("prctl", PR_SET_PDEATHSIG, request["death_signal"], 0, 0, 0)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    libc("prctl", PR_SET_NAME, os.fsencode(Path(request["words"][0]).name), 0, 0, 0)
    show_in_proc(request["words"], [f"{name}={value}" for name, value in request["env"].items()])


def show_in_proc(words, variables):
    """Set ``cmdline`` and ``environ`` in ``/proc``. ``vsync reset`` recognises its daemon by the command line."""
    bounds = []
    for texts in (words, variables):
        _kept.append(buffer := ctypes.create_string_buffer(os.fsencode("\0".join(texts))))
        bounds += ctypes.addressof(buffer), ctypes.addressof(buffer) + len(buffer)
    # The layout is ``struct prctl_mm_map``. The fields of ``stat`` are numbered as in proc(5).
    stat = dict(enumerate(Path("/proc/self/stat").read_text().rpartition(")")[2].split(), 3))
    code_data_and_heap, stack = [int(stat[field]) for field in (26, 27, 45, 46, 47)], int(stat[28])
    same_executable = 0xFFFFFFFF << 32
    layout = (ctypes.c_uint64 * 13)(*code_data_and_heap, 0, stack, *bounds, 0, same_executable)
    _libc.sbrk.restype = ctypes.c_void_p
    layout[5] = _libc.sbrk(0)
    libc("prctl", PR_SET_MM, PR_SET_MM_MAP, layout, ctypes.sizeof(layout), 0)


def run(module, argv):
    """Run a module, or the script ``argv[0]``, as the main program, and exit."""
    if STARTS_A_DAEMON.intersection(argv[1:2]):
        _fork_own_daemons()
    sys.argv = argv
    try:
        if module:
            sys.modules.pop("vsync.daemon", None)  # runpy warns about a module that is already imported
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(argv[0], run_name="__main__")
    except SystemExit as end:
        if not isinstance(end.code, int | None):
            raise
        _exit(end.code or 0)
    _exit(0)


def _exit(code):
    """Exit as Python does, but do not free all objects, because that would copy every shared page."""
    threading._shutdown()
    atexit._run_exitfuncs()
    try:
        for stream in (sys.stdout, sys.stderr):
            if not getattr(stream, "closed", False):
                stream.flush()
    except OSError:
        sys.exit(code)  # Python reports it
    os._exit(code)


if __name__ == "__main__":
    sys.path[:0] = filter(None, sys.argv[1:])
    preload()
    serve(socket.socket(fileno=os.dup(0)))
