"""The memory of a process and its limit, from files like those of the kernel."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from vsync.runtime.loop.memory_watch import LONGEST_S, SHORTEST_S, MemoryWatch, cpu_share, limit_of, used_by

V2 = "0::/a/b\n", "/", "cgroup2 cgroup2 rw"
V1 = "5:cpu:/x\n4:blkio,memory:/a/b\n0::/\n", "/", "cgroup cgroup rw,blkio,memory"
CPU_V1 = "5:cpuset:/x\n4:cpu,cpuacct:/a\n", "/", "cgroup cgroup rw,cpu,cpuacct"
NONE_IN_V1 = "9223372036854771712"


def process(folder, groups, root, kind, files):
    mount = folder / "cgroup fs"
    for name, text in files.items():
        (mount / name).parent.mkdir(parents=True, exist_ok=True)
        (mount / name).write_text(f"{text}\n")
    escaped = str(mount).replace(" ", r"\040")
    (folder / "mountinfo").write_text(f"1 0 8:1 / / rw - xfs a rw\n2 1 0:3 {root} {escaped} rw shared:9 - {kind}\n")
    (folder / "cgroup").write_text(groups)
    (folder / "status").write_text("VmRSS:\t 900 kB\nRssAnon:\t 60 kB\nRssFile:\t 840 kB\nVmSwap:\t 4 kB\n")
    return folder


@pytest.mark.parametrize(
    ("host", "files", "limit"),
    [
        (V2, {"a/b/memory.max": 500, "a/b/memory.high": "max"}, 500),
        (V2, {"a/b/memory.max": 500, "a/b/memory.high": 400}, 400),
        (V2, {"a/b/memory.max": "max", "a/memory.max": 300, "a/c/memory.max": 100}, 300),
        (V2, {"a/b/memory.max": "max"}, 0),
        (V2, {"a/b/memory.max": "", "a/memory.high": "-1"}, 0),
        (V2, {}, 0),
        (("0::/\n", *V2[1:]), {"memory.max": 500}, 500),  # in a cgroup namespace
        (("0::/../c\n", *V2[1:]), {"memory.max": 500}, 0),  # moved out of it
        (V1, {"a/b/memory.limit_in_bytes": NONE_IN_V1}, 0),
        (V1, {"a/b/memory.limit_in_bytes": NONE_IN_V1, "a/memory.limit_in_bytes": 300}, 300),
        ((V1[0], "/a/b", V1[2]), {"memory.limit_in_bytes": 500}, 500),  # a container sees only its own cgroup
        ((V1[0], "/a/b", V1[2]), {"memory.stat": "rss 1\nhierarchical_memory_limit 200"}, 200),
        ((V1[0], "/c", V1[2]), {"memory.limit_in_bytes": 500}, 0),
    ],
)
def test_the_lowest_limit_counts(tmp_path, host, files, limit):
    assert limit_of(process(tmp_path, *host, files)) == limit


@pytest.mark.parametrize(("cgroup", "limit"), [("max", 2048), (5000, 2048), (500, 500)])
def test_the_memory_of_the_host_is_a_limit_too(tmp_path, cgroup, limit):
    (tmp_path / "meminfo").write_text("MemTotal:       2 kB\nMemFree:       1 kB\n")
    (tmp_path / "7").mkdir()
    assert limit_of(process(tmp_path / "7", *V2, {"a/b/memory.max": cgroup})) == limit


@pytest.mark.parametrize(
    ("host", "files", "share"),
    [
        (V2, {"a/b/cpu.max": "max 100000", "a/cpu.max": "25000 100000"}, 0.25),
        (V2, {"a/b/cpu.max": "200000 100000"}, 1),
        (V2, {"a/b/cpu.max": "5 0"}, 1),
        (CPU_V1, {"a/cpu.cfs_quota_us": 10_000, "a/cpu.cfs_period_us": 100_000}, 0.1),
        (CPU_V1, {"a/cpu.cfs_quota_us": -1, "a/cpu.cfs_period_us": 100_000}, 1),
    ],
)
def test_the_lowest_cpu_limit_counts(tmp_path, host, files, share):
    assert cpu_share(process(tmp_path, *host, files)) == share


def test_swap_counts_and_the_page_cache_does_not(tmp_path):
    assert used_by(process(tmp_path, *V2, {})) == 64 << 10


def test_a_host_without_these_files_has_no_limit(tmp_path):
    assert limit_of(tmp_path) == 0


def test_the_files_of_this_kernel_can_be_read():
    own = Path("/proc", str(os.getpid()))
    assert used_by(own) > 1 << 20
    assert limit_of(own) > used_by(own)


def test_a_watch_follows_the_limit_and_keeps_its_report_through_an_error(tmp_path):
    reports = []
    watch = MemoryWatch(lambda *report: reports.append(report), process(tmp_path, *V2, {"a/memory.max": "max"}))
    file = tmp_path / "cgroup fs/a/memory.max"
    assert watch.measure(0) == LONGEST_S
    file.write_text("100000\n")
    assert watch.measure(1_000_000) == SHORTEST_S
    file.unlink()
    file.mkdir()
    watch.measure(2_000_000)
    assert reports == [(0, 0), (64 << 10, 100_000)]
