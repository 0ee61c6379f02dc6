"""docs/ipc.md says what the code does: a client is written from that page alone."""

import re
import ssl
import struct
from pathlib import Path

from dlm.node.requests import verbs
from vsync.helpers.clock import boot_us, clock_id, host_clock_id
from vsync.helpers.url import DEFAULT_PORT
from vsync.ipc.lease_page import LeasePage
from vsync.ipc.remote.key_changes import add_key, certificate_of
from vsync.ipc.remote.lease import Answer, Promise
from vsync.ipc.remote.pace import ASKS_PER_LEASE
from vsync.services import nodes, status
from vsync.services.known_arguments import STATES

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/ipc.md").read_text()


def section(heading):
    return PAGE.split(f"# {heading}\n")[1].split("\n#")[0]


def listed(*headings):
    """The words in the first column of the tables under these headings."""
    cells = re.findall(r"^\| (.*?) \|", "\n".join(map(section, headings)), re.MULTILINE)
    return set(re.findall(r"`(\w+)`", " ".join(cells)))


def test_every_verb_is_listed():
    source = (ROOT / "vsync/services/groups/service.py").read_text()
    group = {*re.findall(r'"(\w+)": self\._request_', source), *re.findall(r'verb == "(\w+)"', source)}
    assert {"join", "flush"} <= group
    assert group <= listed("Service `group`")
    of_locks = "Service `dlm`", "Observing", "Facts and lockspaces", "Inspection", "Kept locks"
    assert set(verbs.VERBS) <= listed(*of_locks)
    assert set(status.VERBS) == listed("Service `node`")
    assert set(nodes.VERBS) == listed("Service `nodes`")
    assert set(STATES) <= listed("Service `states`")


def test_offsets_and_check_word_are_those_of_the_lease_page(tmp_path):
    text = section("The lease page")
    page, before = LeasePage(tmp_path / "page"), boot_us()
    page.write(2, 82966533422)
    page.note_hang_up()
    data = Path(page.path).read_bytes()
    page.close()
    rows = re.findall(r"^\| (\d+) \| `(\w+)`", text, re.MULTILINE)
    words = {word: struct.unpack_from("=Q", data, int(offset))[0] for offset, word in rows}
    assert before <= words.pop("written") <= boot_us()
    assert words == {
        "magic": int(re.search(r"`magic` \| `(\w+)`", text)[1], 16),
        "version": 4,
        "generation": 2,
        "deadline": 82966533422,
        "check": eval(re.search(r"^check = (.*)", text, re.MULTILINE)[1], dict(words)),
        "clock": clock_id(),
        "hung_up": 1,
        "host_clock": host_clock_id(),
    }
    assert f"version 4, generation 2 and deadline 82966533422 give {words['check']}." in text


def test_every_reason_of_a_loss_is_listed():
    source = "\n".join(path.read_text() for path in (ROOT / "dlm/node").rglob("*.py"))
    pushed = re.findall(r'"lost", \{.*"reason": "(\w+)"', source)
    passed = re.findall(r'\b(?:lose|lose_packed|_end_membership|drop_copy)\((?:[^(),]+, )?"(\w+)"', source)
    assert {*pushed, *passed} == listed("Reasons of `lost`")


def test_the_remote_deadline_is_that_of_the_python_client():
    text = section("The remote lease")
    assert f'`["lease", {", ".join(Answer._fields)}]`' in text
    assert f"every `lease / {ASKS_PER_LEASE}`" in text
    promise, lease, timeout = Promise(), 2_000_000, 4_000_000
    promise.ask(1000, now=0)
    granted, refused = (promise.answer(1, lease, lease, timeout, now) for now in (0, lease + timeout + 1))
    assert (granted.span, refused.span) == (lease, 0)
    assert refused.asked > granted.deadline
    for answer in granted, refused:
        assert eval(re.search(r"^deadline = (.*)", text, re.MULTILINE)[1], answer._asdict()) == answer.deadline


def test_the_port_and_the_blocks_of_the_key_file(tmp_path):
    assert f"port {DEFAULT_PORT}." in section("Remote clients")
    keys = add_key(tmp_path / "clients.keys", "web", 1, 1, tmp_path / "web.key")
    secret, own, of_nodes = re.split("(?=-----BEGIN)", (tmp_path / "web.key").read_text())[1:]
    assert secret.startswith("-----BEGIN PRIVATE KEY-----")
    assert ssl.PEM_cert_to_DER_cert(own) == keys.clients[0].certificate
    assert of_nodes == certificate_of(keys.node)
