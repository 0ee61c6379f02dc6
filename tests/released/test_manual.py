"""Whatever the user manual of the last release shows still works, or the changelog names it under "Upgrading".

Only the newest section counts, and only the exact name in backticks. A failure prints the name to use::

    dlm.Client.exclusive        a name; that of a class or a module also stands for all that is in it
    dlm.Client(patience=...)    a parameter that is gone, has moved, has another default, or is new and required
    vsync bench replication     a command, with all its flags
    dlm run --wait              a flag
    [timing] hold_ms            a setting
    vsync_member{peer}          a label; without the braces, a metric
    vsync status --json .votes  a field, as ``test_json_fields.py`` checks them

An example may fail only if ``BROKEN_EXAMPLES`` attributes that to such a name.
"""

import contextlib
import inspect
import io
import json
import os
import pkgutil
import re
import sys

import pytest

import dlm.cli
import vsync.cli
import vsync.daemon
from tests.frameworks.pages import needs
from tests.monitoring.stage import becomes, exporter, get
from tests.released.announced import ANNOUNCED, check, upgrading
from tests.released.cluster import LAST, version_of
from tests.repo.examples import BIN, check_docstring_example, check_example, running
from tests.repo.pages import blocks
from tests.timers import LiveCluster
from tests.vsync.cluster.seeds.loopback import SECRET, new_address
from vsync.testing.local_cluster import free_ports

DOCUMENTED = json.loads((LAST / "documented.json").read_text())
#: By example, such as ``sessions-1``: the name under "Upgrading" whose change makes it fail.
BROKEN_EXAMPLES = {}


@pytest.fixture(scope="module")
def env():
    """The environment of a terminal on a host of a cluster."""
    with LiveCluster(3) as cluster:
        path = f"{BIN}:{os.environ['PATH']}"
        yield os.environ | {"PATH": path, "PYTHONUNBUFFERED": "1", "VSYNC_URL": cluster["a"].url}


def test_only_exact_names_in_the_newest_upgrade_steps_count():
    steps = "\n\n### Upgrading\n\n1. Drop `dlm run\n   --wait` and b.\n\n### Added\n\n`c`\n"
    released = f"\n## {version_of(LAST)} (2027-01-05){steps.replace('dlm', 'vsync')}"
    assert upgrading(f"`a`\n## 9.0.0 (unreleased){steps}{released}") == {"dlm run --wait"}
    assert upgrading(released) == set()
    check((name, "is gone") for name in ANNOUNCED)
    with pytest.raises(AssertionError, match="`dlm --novel` is gone"):
        check([("dlm --novel", "is gone")])


# -- names


def resolve(name):
    """Return the object, or ``None`` for an attribute of instances. Raise ``LookupError`` if it is gone."""
    owner, _, key = name.rpartition(".")
    parent = resolve(owner) if owner else None
    with contextlib.suppress(ImportError, AttributeError):
        return pkgutil.resolve_name(name)
    for base in getattr(parent, "__mro__", ()):
        source = inspect.getsource(base) if base.__module__.startswith(("dlm.", "vsync.")) else ""
        if key in inspect.get_annotations(base) or re.search(rf"\bself\.{key}\b[\w., ]*(: .+)? = ", source):
            return None
    raise LookupError(name)


def parameters(function):
    """Spell them as ``documented.json`` does, where ``...`` stands for any default that is not a plain value."""
    for each in inspect.signature(function).parameters.values():
        mark = ("/", "", "*", ":", "**")[each.kind]  # the first is only positional, and the fourth only a keyword
        is_plain = type(each.default) in (type(None), bool, int, float, str, bytes)
        default = "" if each.default is each.empty else f"={each.default!r}" if is_plain else "=..."
        if each.name != "self":
            yield mark + each.name + default


def changed_parameters(before, now):
    """Yield the name of each parameter with which a former call would fail, or would mean something else."""
    before, now = ([re.fullmatch(r"(\W*)(\w+)(.*)", text).groups() for text in each] for each in (before, now))
    unmatched = list(now)
    for place, (mark, key, default) in enumerate(before):
        candidates = now[place : place + 1] if mark in ("", "/") else now
        marks = (mark,) if "*" in mark else (mark, "")
        found = [each for each in candidates if each[0] in marks and (each[1] == key or mark not in ("", ":"))]
        if not found or default not in ("", found[0][2]):
            yield key
        unmatched = [each for each in unmatched if each not in found and each[1] != key]
    yield from (key for mark, key, default in unmatched if not default and "*" not in mark)


def broken_names(names):
    for name, was in names.items():
        try:
            thing = resolve(name)
            bases = {base: resolve(base) for base in was.get("bases", ())}
        except LookupError as error:
            yield error.args[0], "is gone"
            continue
        yield from ((name, f"is no longer a {base}") for base in bases if not issubclass(thing, bases[base]))
        if "parameters" not in was:
            continue
        if not callable(thing) or inspect.iscoroutinefunction(thing) != was["async"]:
            yield name, "is called differently"
        else:
            for key in changed_parameters(was["parameters"], parameters(thing)):
                yield f"{name}({key}=...)", "has changed"


def test_the_names():
    check(broken_names(DOCUMENTED["names"]))


def test_a_broken_name_is_found():
    names = {
        "dlm.Client.novel": {},
        "dlm.Novel.member": {},
        "dlm.LockLost": {"bases": ["builtins.KeyError"]},
        "dlm.Client.close": {"async": True, "parameters": []},
        "dlm.Held.check": {"async": False, "parameters": ["novel"]},
    }
    found = [name for name, _ in broken_names(names)]
    assert found == [
        "dlm.Client.novel",
        "dlm.Novel",
        "dlm.LockLost",
        "dlm.Client.close",
        "dlm.Held.check(novel=...)",
    ]


@pytest.mark.parametrize(
    ("now", "changed"),
    [
        ("a=0 b=1 c=2 :d=3 :e=4", ""),
        ("a b=1 d=3", ""),
        ("a b=2 :d=3", "b"),
        ("a b :d=3", "b"),
        ("a :b=1 :d=3", "b"),
        ("b=1 a=0 :d=3", "a b"),
        ("a b=1", "d"),
        ("a b=1 :d=3 :e", "e"),
    ],
)
def test_a_changed_parameter_is_found(now, changed):
    assert list(changed_parameters(["a", "b=1", ":d=3"], now.split())) == changed.split()


# -- commands, settings and metrics

PROGRAMS = {"vsync": vsync.cli.run, "dlm": dlm.cli.main, "vsyncd": vsync.daemon.main}
#: A valid configuration, with the keys that each table requires.
TABLES = {
    "[cluster]": {"name": '"t"', "key": '"a.key"'},
    "[[nodes]]": {"id": "1", "name": '"a"', "address": '"127.0.0.1:7410"'},
    "[daemon]": {"socket": '"s"', "state_dir": '"state"'},
    "[remote]": {"listen": '""'},
    "[group.NAME]": {"owner": "0"},
    "[dlm.lockspace.NAME]": {"owner": "0"},
    "[dlm.fencing.NODE]": {"agent": '"/bin/true"'},
}
SECOND_NODE = '[[nodes]]\nid = 2\nname = "NODE"\naddress = "127.0.0.1:7420"\n'


def run(program, *words):
    """Run a command in this process. Return its exit code and all its output."""
    with io.StringIO() as output, contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        try:
            code = PROGRAMS[program](words)
        except SystemExit as stop:
            code = stop.code
        return code, output.getvalue()


def broken_commands(commands):
    for command, flags in commands.items():
        code, text = run(*command.split(), "--help")
        if code or not re.match(rf"(?i)usage: {command}\s", text):
            yield command, "is gone"
            continue
        shown = re.findall(r"(?<![\w-])--?[a-zA-Z][\w-]*", " ".join(re.findall(r"(?m)^  (-.*?)(?:  |$)", text)))
        yield from ((f"{command} {flag}", "is not in the help") for flag in set(flags) - {*shown, "--help"})


def test_the_commands_and_their_flags():
    check(broken_commands(DOCUMENTED["commands"]))


def test_a_broken_command_is_found():
    found = broken_commands({"vsync novel": ["-h"], "dlm ls novel": [], "dlm run": ["--wait", "--novel"]})
    assert [name for name, _ in found] == ["vsync novel", "dlm ls novel", "dlm run --novel"]


def broken_settings(settings, folder):
    for name in "ab":
        run("vsync", "keygen", "-o", str(folder / f"{name}.key"))
    for name, value in settings.items():
        table, key = name.split()
        tables = TABLES | {table: TABLES.get(table, {}) | {key: value}}
        if key == "addresses":
            del tables[table]["address"]
        lines = (
            f"{title}\n" + "".join(map("{} = {}\n".format, keys, keys.values())) for title, keys in tables.items()
        )
        (folder / "vsyncd.toml").write_text("".join(lines) + SECOND_NODE)
        code, text = run("vsyncd", "--check-config", "--config", str(folder / "vsyncd.toml"), "--node", "a")
        if code:
            yield name, f"= {value} is refused: {text}"


def test_the_settings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    check(broken_settings(DOCUMENTED["settings"], tmp_path))
    assert dict(broken_settings({"[timing] novel_ms": "1"}, tmp_path)).keys() == {"[timing] novel_ms"}


def broken_metrics(metrics, text):
    """Labels are checked only if the text has a sample of their metric."""
    for name, labels in metrics.items():
        if f"# TYPE {name} {'counter' if name.endswith('_total') else 'gauge'}\n" not in text:
            yield name, "is gone"
        elif sample := re.search(rf"(?m)^{name}[{{ ].*", text):
            for label in set(labels) - set(re.findall(r'(\w+)="', sample[0])):
                yield f"{name}{{{label}}}", "is gone"


@pytest.mark.live
def test_the_metrics(env, tmp_path):
    with exporter(env["VSYNC_URL"], jobs=["nightly"]) as port, exporter(f"unix://{tmp_path}/none") as orphan:
        # A node is ready before it knows its peers' clocks and round trips, and what is unknown has no sample.
        becomes(lambda: "vsync_clock_offset_seconds" in get(port, "/metrics")[1], True)
        becomes(lambda: "vsync_link_round_trip_seconds" in get(port, "/metrics")[1], True)
        becomes(lambda: get(port, "/readyz"), (200, "ok\n"))
        text = get(port, "/metrics")[1] + get(orphan, "/metrics")[1]
    check(broken_metrics(DOCUMENTED["metrics"], text))
    found = broken_metrics({"vsync_novel": [], "vsync_member": ["peer", "novel"]}, text)
    assert [name for name, _ in found] == ["vsync_novel", "vsync_member{novel}"]


# -- examples

EXAMPLES = {
    f"{page.stem}-{number}": example
    for page in sorted(LAST.glob("examples/*.md"))
    for number, example in enumerate(blocks(page, "python"), 1)
}
DJANGO = """
import asyncio, django.conf
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "bank"}})
django.setup()
from example import *
with connection.schema_editor() as editor:
    editor.create_model(Account)
    editor.execute("CREATE TABLE fences (lock text PRIMARY KEY, fence bigint)")
Account.objects.create(id=1, balance=0)
deposit(None, 1)
print(asyncio.run(async_deposit(None, 1)).content.decode())
"""
WORKER = """
from example import *
command.upgrade = lambda *_: None
async def main():
    async with lifespan(app):
        while not await locks.election("site/leader").leader():
            await asyncio.sleep(0.1)
        print(await locks.once_per("site/digest", timedelta(hours=1), send_digest))
asyncio.run(main())
"""
SERVER = """
import asyncio
from example import *
async def main():
    async with lifespan(app) as state:
        print(await set_price("tea", 250, Request({"type": "http", "state": state})))
asyncio.run(main())
"""
ALL = "from example import *; "
#: The files that a framework or a supervisor runs: the packages that they need, a caller, and a line of its output.
FILES = {
    "frameworks-1": (["flask"], ALL + "print(app.test_client().post('/invoices').json)", "{'number': 1}"),
    "frameworks-2": (["fastapi"], ALL + "print(asyncio.run(new_invoice()))", "{'number': 1}"),
    "frameworks-3": (["django"], DJANGO, '{"balance": 2}'),
    "frameworks-4": (["celery", "redis"], ALL + "import_feed('news', 0); print(open('news.log').read())", "end"),
    "frameworks-5": (["alembic", "apscheduler", "fastapi"], WORKER, "True"),
    "embedding-1": ([], "import vsync; vsync.Node.wait = lambda _: 0; import example", "starts: {'a': 1}"),
    "embedding-2": (["fastapi"], SERVER, "{'tea': 250}"),
    "embedding-3": (
        [],
        ALL + "import dlm; on_starting(os); print(dlm.connect().acquire('x').valid); on_exit(os)",
        "True",
    ),
    "tooz-1": (["tooz"], "import example", "worker-1 leads"),
}


def cases(names):
    """The examples that an announced change breaks must fail."""
    for name in names:
        is_broken = BROKEN_EXAMPLES.get(name) in ANNOUNCED
        yield pytest.param(name, marks=pytest.mark.xfail(is_broken, reason='see "Upgrading"', strict=True))


PYTEST = [name for name in EXAMPLES if name.startswith("pytest-")]


@pytest.mark.live
@pytest.mark.parametrize("name", list(cases(name for name in EXAMPLES if name not in (*FILES, *PYTEST))))
def test_a_program(name, env, tmp_path):
    program, output = EXAMPLES[name]
    assert not program.startswith("#!"), "it needs a caller in FILES"
    # The same example of the current manual may be running on this port.
    program = program.replace("127.0.0.1:7420", f"127.0.0.1:{free_ports(1)[0]}")
    if name.startswith("docstrings-"):
        check_docstring_example(program, env, tmp_path)
    else:
        check_example(program, output, env, tmp_path)


@pytest.mark.live
@pytest.mark.parametrize("name", list(cases(FILES)))
def test_a_file(name, env, tmp_path):
    packages, caller, line = FILES[name]
    needs(*packages)
    address = new_address()  # an embedded node founds a cluster of its own
    program = EXAMPLES[name][0].replace('"shop.internal"', f'"{address}", address="{address}", name="a"')
    (tmp_path / "example.py").write_text(program.replace("expect=3", "expect=1"))
    with running(sys.executable, "-c", caller, env=env | {"VSYNC_SECRET": SECRET}, cwd=tmp_path) as process:
        printed, errors = process.communicate(timeout=90)
    assert process.returncode == 0, errors.decode()
    assert line in printed.decode().splitlines()


@pytest.mark.live
@pytest.mark.parametrize("name", list(cases(["pytest"])))
def test_the_tests_of_a_user(name, tmp_path):
    text = "\n".join(program for program, _ in blocks(LAST / f"examples/{name}.md", "python"))
    (tmp_path / "test_mine.py").write_text(text)
    command = sys.executable, "-m", "pytest", "-q", "--strict-markers", "-Werror", "-pno:hypothesispytest"
    with running(*command, env=os.environ | {"VSYNC_URL": f"{tmp_path}/nobody.sock"}, cwd=tmp_path) as process:
        printed = process.communicate(timeout=200)[0].decode()
    assert process.returncode == 0, printed
    assert f"{text.count('def test_')} passed" in printed
