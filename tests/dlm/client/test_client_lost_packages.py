"""A program can lose access to its packages after it has started: through chroot, setuid or an upgrade."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import dlm
import vsync
from tests.timers import LiveCluster

#: Afterwards Python finds no module, and cannot open the file of one. ``refused`` has the modules that were missed.
LOSE_PACKAGES = """
refused = []

class Nowhere:
    def find_spec(name, path=None, target=None):
        refused.append(name)

def refuse_files(event, arguments):
    if event == "open" and str(arguments[0]).endswith((".py", ".pyc")):
        raise PermissionError(arguments[0])

def lose_packages():
    sys.path_hooks.clear()
    sys.path_importer_cache.clear()
    sys.meta_path.append(Nowhere)
    sys.addaudithook(refuse_files)
"""

#: The library imports these names only on first use.
USE_ALL_NAMES = """
for name in dlm.__all__:
    is_for_dictionaries = name == "MISSING" or name.endswith("Dict")  # they need the replicas, which load late
    if not (name.startswith(("Async", "CancelOnLost", "Access", "FencedResource")) or is_for_dictionaries):
        getattr(dlm, name)
"""

USE_RECIPES = """
import dlm
lose_packages()
with dlm.connect(sys.argv[1]) as locks:
    with locks.semaphore("s" * 200, 100, timeout=60), locks.lock("name", timeout=60):
        assert locks.why("name").held and locks.history("name").events
    with locks.election("e").campaign(timeout=60):
        locks.barrier("b", 1, timeout=60).wait()
    with locks.counter("c") as counter:
        counter.add(1)
    assert locks.spaces() and locks.failures() == locks.recoveries() == []
assert dlm.Lksb and dlm.Lockspace
"""

OUTLIVE_A_DAEMON = """
import threading, dlm
locks = dlm.connect(sys.argv[1], patience=60)
lose_packages()
lost = threading.Event()
locks.acquire("released", timeout=60).release()
held = locks.acquire("lost", timeout=60, on_lost=lambda *_: lost.set())
print("holding", flush=True)
assert lost.wait(60)
try:
    held.check()
except dlm.LockLost as error:
    print("lost" if str(error) else "", flush=True)
with locks.lock("again", timeout=60):
    pass
locks.close()
assert not refused, refused
"""


def command(program, *arguments):
    return [sys.executable, "-c", f"import sys\n{LOSE_PACKAGES}\n{program}", *arguments]


def test_the_names_of_dlm_need_no_free_descriptor():
    no_descriptors = "import resource, dlm\nresource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))"
    subprocess.run(command(no_descriptors + USE_ALL_NAMES), check=True)


def test_the_first_semaphore_needs_no_descriptor_after_a_directory_has_changed():
    """Python lists a changed directory again for any import, unless this build has the module built in."""
    program = """if True:
        import resource, dlm
        locks, loaded = dlm.Client("unix:///nonexistent"), set(sys.modules)
        sys.path_importer_cache.clear()
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
        locks.semaphore("s", 2)
    """
    subprocess.run(command(program + USE_ALL_NAMES + "assert set(sys.modules) == loaded"), check=True)


def test_a_program_keeps_its_own_release_during_an_upgrade(tmp_path):
    for package in (dlm, vsync):
        unused = shutil.ignore_patterns("testing", "bench", "web")
        shutil.copytree(Path(package.__file__).parent, tmp_path / package.__name__, ignore=unused)
    upgrade = """if True:
        import os, pathlib, dlm
        assert dlm.__file__.startswith(os.getcwd())
        for file in pathlib.Path().rglob("*.py"):
            file.write_text('raise SystemExit("of the next release")\\n__version__ = "9.0"')
    """
    subprocess.run(command(upgrade + USE_ALL_NAMES), check=True, cwd=tmp_path)


@pytest.mark.live
@pytest.mark.long
def test_recipes_and_records_need_no_access_to_packages():
    with LiveCluster(1) as cluster:
        subprocess.run(command(USE_RECIPES, cluster["a"].url), check=True)


@pytest.mark.live
@pytest.mark.long
def test_a_release_a_loss_and_a_new_connection_need_no_import():
    with LiveCluster(1) as cluster:
        arguments = command(OUTLIVE_A_DAEMON, cluster["a"].url)
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout.readline() == "holding\n"
            cluster.kill("a")
            assert program.stdout.readline() == "lost\n"
            cluster.restart("a")
            program.wait(60)
        assert program.returncode == 0
