"""The client in configs/examples/nodejs/, which is written from docs/ipc.md alone, at daemons that fail."""

import json
import re
import sys
from pathlib import Path

import pytest

import dlm
from tests.frameworks.pages import PATIENCE_S, ROOT, lines, needs
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster, timers
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live]

EXAMPLES = ROOT / "configs/examples/nodejs"
TURNS = 25

PRELUDE = f"""
import assert from "node:assert/strict";
import fs from "node:fs";
import {{ setTimeout as sleep }} from "node:timers/promises";
import {{ connect }} from {json.dumps((EXAMPLES / "dlm.mjs").as_uri())};
const note = (text) => fs.appendFileSync("notes", `${{text}}\\n`);
const told = async (word) => {{ while (!fs.existsSync(word)) await sleep(10); }};
const lost = (lock) => new Promise((resolve) => {{
  lock.signal.onabort = () => resolve(note(`lost ${{lock.signal.reason.code}} valid=${{lock.valid}}`));
}});
const client = await connect(process.argv[2]);
"""

TAKES_TURNS = f"""
note("ready");
await told("go");
for (let turn = 0; turn < {TURNS}; turn++) {{
  const lock = await client.lock("turns");
  assert.equal(typeof lock.fence, "bigint");
  note(`in ${{lock.fence}}`);
  await sleep(2);
  note(`out ${{lock.fence}}`);
  assert(lock.valid);
  await lock.release();
  assert(!lock.valid);
}}
"""

# It does not ask `valid` before the signal, so the signal has to come by itself.
HOLDS = """
const lock = await client.lock("job");
note(`held ${lock.fence}`);
await lost(lock);
await told("end");
assert(!lock.valid);
await lock.release();
"""

# A session that has not confirmed a loss gets no more lease, so `other` has to outlive two of them.
HAS_ANOTHER_LOCK = """
const other = await client.lock("other");
const lock = await client.lock("job", { space: process.argv[3] });
note(`held ${lock.fence}`);
await lost(lock);
await sleep(2 * Number(process.argv[4]));
assert(other.valid && !other.signal.aborted);
assert((await client.lock("third")).valid);
"""


@pytest.fixture(scope="module")
def cluster():
    needs(programs=["node"])
    cluster = LiveCluster(3)
    cluster.access = RemoteAccess(cluster)
    with cluster:
        yield cluster


@pytest.fixture
def script(cluster, programs):
    """Starts JavaScript that has a ``client`` at a node. Afterwards node a runs again."""

    def start(text, *arguments, at="a"):
        path = Path(f"at-{at}.mjs")
        path.write_text(f"{PRELUDE}{text}client.close();\n")
        return programs.start("node", path, cluster[at].url, *arguments)

    yield start
    if cluster["a"].running:
        cluster.cont("a")
    else:
        cluster.restart("a")
    cluster.wait_view(cluster.names)


def note(text):
    with open("notes", "a") as notes:
        notes.write(f"{text}\n")


def noted(word, process):
    """Wait for a note that begins with the word, and return its rest."""

    def found():
        ended = process.poll() is not None
        notes = [line for line in lines("notes") if line.startswith(word)]
        assert notes or not ended
        return notes

    return until(found, word)[0].removeprefix(word).strip()


def command(programs, *words):
    return programs.run(sys.executable, "-m", "dlm", *words)


def test_clients_at_three_nodes_take_turns_with_python(cluster, script, locks):
    clients = [script(TAKES_TURNS, at=name) for name in cluster.names]
    until(lambda: len(lines("notes")) == len(clients), "all clients")
    Path("go").touch()
    until(lambda: len(lines("notes")) > len(clients), "the first turn")
    for _ in range(TURNS):
        with locks.lock("turns", timeout=PATIENCE_S) as held:
            note(f"in {held.fence}")
            note(f"out {held.fence}")
    assert [client.wait(PATIENCE_S) for client in clients] == [0, 0, 0]
    notes = lines("notes")[len(clients) :]
    fences = sorted({int(line.split()[1]) for line in notes})
    assert len(fences) == 4 * TURNS
    assert notes == [f"{word} {fence}" for fence in fences for word in ("in", "out")]


def test_modes_time_outs_and_refusals(script, locks):
    text = """
    await assert.rejects(client.lock("read", { timeoutMs: 0 }), { code: /again|timeout/ });
    await assert.rejects(client.lock("read", { timeoutMs: 50 }), { code: "timeout" });
    await client.lock("read", { mode: "PR" });  // it would wait behind a request that was not withdrawn
    await assert.rejects(client.lock("x", { lockspace: "other" }), { code: "unknown_argument" });
    await assert.rejects(client.lock("x", { space: "missing" }), { code: "no_space" });
    await assert.rejects(client.lock(""), { code: "invalid" });
    await assert.rejects(connect("missing.sock"), { code: "ENOENT" });
    const first = await client.lock("größe"), second = client.lock(Buffer.from("größe"));
    await first.release();
    assert((await second).fence > first.fence);
    """
    with locks.lock("read", mode=dlm.Mode.PR, timeout=PATIENCE_S):
        assert script(text).wait(PATIENCE_S) == 0


def test_a_remote_client_skips_a_dead_address_and_says_bye(cluster, script, locks, monkeypatch):
    monkeypatch.setenv("VSYNC_CLIENT_KEY", str(cluster.access.key))
    url = f"vsync://127.0.0.1:{free_ports(1)[0]},127.0.0.1:{cluster.access.ports['a']}"
    text = f"""
    await assert.rejects(connect("{url}?key=missing.key"), {{ code: "invalid" }});
    const remote = await connect("{url}");
    const lock = await remote.lock("remote");
    assert(lock.valid);
    remote.close();
    assert(!lock.valid);
    """
    assert script(text).wait(PATIENCE_S) == 0
    assert cluster.status("a")["remote"]["ending"] == 0  # without "bye", the node would wait for the lease
    locks.acquire("remote", timeout=PATIENCE_S).release()


@pytest.mark.timing
@pytest.mark.parametrize(
    ("fault", "reasons"), [("stop", {"expired"}), ("kill", {"disconnected"}), ("leave", {"leaving", "lost"})]
)
def test_the_holder_knows_before_the_next_one_gets_the_lock(fault, reasons, cluster, script, locks):
    holder = script(HOLDS)
    fence = int(noted("held", holder))
    # The lock is asked for at once, and the notes are read at once after the grant.
    if fault == "leave":
        cluster["a"].process.terminate()
    else:
        getattr(cluster, fault)("a")
    with locks.lock("job", timeout=PATIENCE_S) as held:
        assert lines("notes")[-1] in {f"lost {reason} valid=false" for reason in reasons}
        assert held.fence > fence
    if fault == "leave":
        assert cluster["a"].process.wait(PATIENCE_S) == 0
    Path("end").touch()
    assert holder.wait(PATIENCE_S) == 0  # a daemon that stands still does not hold it up


def test_valid_needs_no_event_loop(cluster, script, locks):
    text = """
    const lock = await client.lock("job");
    note("held");
    while (lock.valid) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
    note(`lost ${lock.signal.reason.code}`);
    """
    holder = script(text)
    noted("held", holder)
    cluster.stop("a")
    assert noted("lost", holder) == "expired"
    assert holder.wait(PATIENCE_S) == 0


def test_a_break_leaves_the_other_lock_usable(cluster, script, programs, locks):
    holder = script(HAS_ANOTHER_LOCK, "default", timers().lease // 1000)
    fence = int(noted("held", holder))
    command(programs, "break", "job")
    with locks.lock("job", timeout=PATIENCE_S) as held:
        assert lines("notes")[-1] == "lost broken valid=false"
        assert held.fence > fence
    assert holder.wait(PATIENCE_S) == 0


def test_another_lockspace_and_its_forced_release(cluster, script, programs, locks):
    command(programs, "space", "create", "shop")
    holder = script(HAS_ANOTHER_LOCK, "shop", timers().lease // 1000)
    fence = noted("held", holder)
    assert fence in command(programs, "ls", "--space", "shop", "--json")
    locks.acquire("job", timeout=PATIENCE_S).release()  # the name is free in the default lockspace
    command(programs, "space", "release", "shop", "--force", "--force")
    assert noted("lost", holder) == "released valid=false"
    assert holder.wait(PATIENCE_S) == 0


@pytest.mark.parametrize("where", ["local", "remote"])
def test_the_example_runs_as_it_is(cluster, programs, locks, monkeypatch, where):
    if where == "remote":
        monkeypatch.setenv("VSYNC_URL", cluster.access.url("a"))
    example = programs.start("node", EXAMPLES / "example.mjs")
    until(lambda: "step 1" in example.log.read_text(), "its work")
    fence = re.match(r"got the lock with token (\d+)\n", example.log.read_text())[1]
    monkeypatch.setenv("VSYNC_URL", cluster["a"].url)
    command(programs, "break", "report", "--fence", fence)
    assert example.wait(PATIENCE_S) == 1
    assert lines(example.log)[-1] == "stopped the work (broken: the lock is lost)"
