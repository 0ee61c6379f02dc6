"""Runs ``vsync`` or ``vsyncd`` on a machine as a fork of a process that has imported it, to save CPU time."""

import gc
import multiprocessing
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests import forking

_SERVER = multiprocessing.get_context("forkserver")


def _process(*arguments):
    _SERVER.set_forkserver_preload(["tests.preloaded", __name__])
    return _SERVER.Process(target=_run, args=arguments)


class ForkedDaemon:
    """Has the part of ``Popen`` that the rig uses. It starts immediately, and appends its output to ``log``."""

    def __init__(self, words, namespaces, directory, env, log):
        self._process = _process(words, namespaces, directory, env, [os.devnull, log, log])
        self._process.start()

    def poll(self):
        return self._process.exitcode

    def wait(self):
        self._process.join()


class ForkedCommand:
    """Has the part of ``Popen`` that the rig uses. It starts with the first ``communicate``."""

    def __init__(self, words, namespaces, directory, env):
        self._words, self._folder = words, tempfile.TemporaryDirectory(dir=directory.parent)
        self._streams = [Path(self._folder.name, name) for name in ("in", "out", "err")]
        self._process = _process(words, namespaces, directory, env, self._streams)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._folder.cleanup()

    @property
    def returncode(self):
        return self._process.exitcode

    def communicate(self, typed="", seconds=None):
        if self._process.pid is None:
            for path, text in zip(self._streams, (typed, "", ""), strict=True):
                path.write_text(text)
            self._process.start()
        self._process.join(seconds)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self._words, seconds)
        return [path.read_text() for path in self._streams[1:]]


def _run(words, namespaces, directory, env, streams):
    gc.freeze()  # a collection would copy all shared pages
    if words[0] == "vsyncd":
        os.setsid()
    for kind in ("net", "uts", "pid_for_children", "mnt"):
        forking.libc("setns", os.open(f"{namespaces}/{kind}", os.O_RDONLY), 0)
    for number, path in enumerate(streams):
        os.dup2(os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o666), number)
    sys.stdin = os.fdopen(0)
    if child := os.fork():  # only a child gets into a namespace of processes
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    os.closerange(3, 1024)  # the rig waits until a pipe of this command closes, so its daemon must not inherit that
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    words = [str(Path(sys.executable).with_name(words[0])), *words[1:]]
    forking.show_in_proc(words, [f"{name}={value}" for name, value in env.items()])
    forking.run(None, words)
