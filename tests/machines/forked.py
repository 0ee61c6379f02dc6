"""Runs ``vsync`` on a machine as a fork of a process that has imported it. Imports are most of a command's work."""

import ctypes
import gc
import multiprocessing
import os
import pkgutil
import subprocess
import sys
import tempfile
from pathlib import Path

import vsync.cli

_SERVER = multiprocessing.get_context("forkserver")
_MODULES = [
    module.name
    for package in ("cli", "cli.host", "health", "setup")
    for module in pkgutil.iter_modules([os.path.join(*vsync.__path__, *package.split("."))], f"vsync.{package}.")
]


class ForkedCommand:
    """Has the part of ``Popen`` that the rig uses. It starts with the first ``communicate``."""

    def __init__(self, words, namespaces, directory, env):
        _SERVER.set_forkserver_preload([__name__, "vsync.daemon", "dlm.plugin", *_MODULES])
        self._words, self._folder = words, tempfile.TemporaryDirectory(dir=directory.parent)
        self._streams = [Path(self._folder.name, name) for name in ("in", "out", "err")]
        self._process = _SERVER.Process(target=_run, args=(words, namespaces, directory, env, self._streams))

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
    for number, path in enumerate(streams):
        os.dup2(os.open(path, os.O_RDWR), number)
    sys.stdin, sys.argv = os.fdopen(0), words
    for kind in ("net", "uts", "pid_for_children", "mnt"):
        if ctypes.CDLL(None, use_errno=True).setns(os.open(f"{namespaces}/{kind}", os.O_RDONLY), 0):
            raise OSError(ctypes.get_errno(), f"cannot enter the namespace {kind}")
    if child := os.fork():  # only a child gets into a namespace of processes
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    vsync.cli.main()
