"""Builds the images of this checkout and of the last release, on a substitute for their base image."""

import os
import re
import shutil
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.frameworks.pages import ROOT
from tests.packages.support import (
    CONTAINERFILE,
    STEM,
    VERSION,
    attempt,
    build_sdist,
    commands_of,
    download_wheels,
    run,
)
from tests.platforms.docker import docker_engine
from tests.released.cluster import LAST, version_of

BASE = re.search(r"ARG BASE=(\S+)", (ROOT / CONTAINERFILE).read_text())[1]
CURRENT, RELEASED, PAUSE = f"vsync:{VERSION}", f"vsync:{version_of(LAST)}", "pause:rig"
#: The manual prints its commands for Podman, which has the same options.
AS_PODMAN = 'podman() { docker "$@"; }\n'
PAUSE_FILE = f'FROM {BASE}\nENTRYPOINT ["sh", "-c", "trap exit TERM; sleep infinity & wait"]\n'
PACKAGES_OF_BASE = "dash", "coreutils", "findutils", "grep", "sed"
LIBRARIES_OF_WHEELS = "libdl.so.2", "libgcc_s.so.1", "libpthread.so.0", "librt.so.1", "libstdc++.so.6"
FILES_OF_BASE = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\n",
    "etc/group": "root:x:0:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /wheels\ndisable-pip-version-check = true\n",
}
LINKS_OF_BASE = {"bin": "usr/bin", "lib": "usr/lib", "lib64": "usr/lib", "usr/local/bin/python": "python3"}


class Images(NamedTuple):
    archive: Path  #: for ``docker load``
    current: Path  #: the unpacked sdist
    released: Path  #: the source of the last release


def fill_base(root):
    """Like the official image, it has Python in ``/usr/local``, and no bytecode for the standard library."""
    for name in ("etc", "opt", "root", "run", "tmp", "var/lib", "usr/bin", "usr/lib", "usr/local/bin", "wheels"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    for name, text in FILES_OF_BASE.items():
        (root / name).write_text(text)
    for name, target in LINKS_OF_BASE.items():
        (root / name).symlink_to(target)
    download_wheels(root / "wheels")

    python, library = Path(sys.executable).resolve(), Path(sysconfig.get_path("stdlib"))
    unused = shutil.ignore_patterns("__pycache__", "site-packages", "sitecustomize.py", "test", "config-3*")
    shutil.copytree(library, root / "usr/local/lib" / library.name, ignore=unused)
    shutil.copy(python, root / "usr/local/bin/python3")
    if wheels := sysconfig.get_config_var("WHEEL_PKG_DIR"):  # where Debian's ensurepip finds pip
        shutil.copytree(wheels, f"{root}{wheels}")

    programs = re.findall(r"(?m)^(?:/usr)?/bin/.+", run("dpkg", "--listfiles", *PACKAGES_OF_BASE))
    needed = attempt("ldd", python, *programs, *library.glob("lib-dynload/*.so")).stdout
    libraries = set(re.findall(r"(/\S+) \(0x", needed))
    libraries |= {f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/{name}" for name in LIBRARIES_OF_WHEELS}
    for paths, directory in ((programs, "usr/bin"), (libraries, "usr/lib")):
        for path in paths:
            shutil.copy(path, root / directory)


def build_images(folder):
    images = Images(folder / "images.tar", folder / STEM, folder / "released")
    images.released.mkdir()
    (folder / "rig").mkdir()
    run("tar", "--no-same-owner", "-xf", build_sdist(folder), cwd=folder)
    # The release's directory is named after its commit, but has neither its Containerfile nor its Compose file.
    git = "git", "-c", f"safe.directory={ROOT}"
    run(*git, "archive", f"--output={folder}/released.tar", LAST.name, ":!tests", cwd=ROOT, env=os.environ)
    run("tar", "--no-same-owner", "-xf", folder / "released.tar", cwd=images.released)
    fill_base(folder / "base")

    with docker_engine(folder / "rig") as rig, ThreadPoolExecutor() as pool:
        variables = "-c 'ENV PATH=/usr/local/bin:/usr/bin' -c 'ENV LANG=C.UTF-8'"
        rig.run(f"tar -c --mode=a+rX . | docker import {variables} - {BASE}", folder / "base")
        build = AS_PODMAN + commands_of("packages.md", "Container image").splitlines()[0]
        builds = [
            pool.submit(rig.run, build, images.current),
            pool.submit(rig.run, build.replace(CURRENT, RELEASED), images.released),
            pool.submit(rig.run, f"docker build -t {PAUSE} -", text=PAUSE_FILE),
        ]
        for each in builds:
            each.result()
        rig.run(f"docker save -o images.tar {BASE} {CURRENT} {RELEASED} {PAUSE}")
        shutil.copy(rig.path("images.tar"), images.archive)
    shutil.rmtree(folder / "base")
    return images
