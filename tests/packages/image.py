"""Builds the Containerfile with buildah, without a network.

The base image is a stand-in: nearly empty, with this machine's programs and Python mounted read-only.
"""

import json
import os
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.packages.support import CONTAINERFILE, PLAIN, attempt, run

SYSTEM = [path for path in map(Path, ("/usr", "/bin", "/sbin", "/lib", "/lib64")) if path.exists()]
BORROWED = sorted({Path(sys.base_prefix), *(path for path in SYSTEM if not path.is_symlink())})
ETC = {"passwd": "root:x:0:0::/:/bin/sh\n", "group": "root:x:0:\n", "hosts": "", "resolv.conf": ""}


@dataclass
class Image:
    root: Path
    config: dict

    @property
    def env(self):
        return dict(each.split("=", 1) for each in self.config["Env"])


def fill_base(root):
    for path in (*BORROWED, "/etc", "/proc", "/dev", "/tmp", "/run", "/opt", "/var/lib"):
        Path(f"{root}{path}").mkdir(parents=True, exist_ok=True)
    for path in filter(Path.is_symlink, SYSTEM):
        (root / path.name).symlink_to(os.readlink(path))
    for name, text in ETC.items():
        (root / "etc" / name).write_text(text)


def build(program, source, folder, offline):
    buildah = ["unshare", "--mount", "--net", "env", f"TMPDIR={folder}", program, "--storage-driver=vfs"]
    buildah += [f"--root={folder}/store", f"--runroot={folder}/run"]
    mounts = ["--isolation=chroot", *(f"--volume={at}:{at}:ro" for at in (*BORROWED, offline["PIP_FIND_LINKS"]))]
    base = run(*buildah, "from", "scratch").strip()
    fill_base(Path(run(*buildah, "mount", base).strip()))
    env = offline | PLAIN | {"PATH": f"{sys.base_prefix}/bin:{PLAIN['PATH']}"}
    run(*buildah, "config", *(f"--env={name}={value}" for name, value in env.items()), base)
    if (trial := attempt(*buildah, "run", *mounts, base, "/bin/sh", "-c", "python3 -V")).returncode:
        pytest.skip(f"buildah cannot run this Python here: {trial.stderr}")
    run(*buildah, "commit", base, "base")
    run(
        *buildah,
        "build",
        "--pull-never",
        *mounts,
        "--build-arg=BASE=base",
        "-f",
        CONTAINERFILE,
        "-t",
        "vsync",
        cwd=source,
    )
    root = run(*buildah, "mount", run(*buildah, "from", "--pull-never", "vsync").strip()).strip()
    return Image(Path(root), json.loads(run(*buildah, "inspect", "--type=image", "vsync"))["OCIv1"]["config"])
