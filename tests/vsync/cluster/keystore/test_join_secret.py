"""The join secret, however people save it."""

import base64
import hashlib
import random
import string

import pytest

from vsync.cluster.keystore.join_secret import VARIABLE, parse_secret, read_secret
from vsync.errors import ConfigError
from vsync.transport.cluster_key import ClusterKey

SECRET = "8f1c2b7a9d3e4f5061728394a5b6c7d8e9f00112233445566778899aabbccdde"
#: Hosts of different releases must derive the same key.
FINGERPRINT = "dfc23461"
SAVED = {
    "plain": SECRET.encode(),
    "newline": f"{SECRET}\n".encode(),
    "windows": f"{SECRET}\r\n\r\n".encode("utf-8-sig"),
    "CR": f"# The secret\r{SECRET}\r".encode(),
    "quoted": f' "{SECRET}" \n'.encode(),
    "wrapped": f"{SECRET[:40]}\n  {SECRET[40:]}\u00a0\n".encode(),
    "a German comment": f"# Schl\u00fcssel\n{SECRET}\n".encode(),
}
ANNOTATED = [
    f"VSYNC_SECRET={SECRET}\n",
    f'# Settings\r\nTAG=1.2\r\nexport VSYNC_SECRET="{SECRET}" # new\r\nURL=http://db/$NAME\r\n',
    f"---\nvsync_expect: 3\nvsync_secret: '{SECRET}'\n",
    f"vsync_secret: >-\n  {SECRET[:40]}\n  {SECRET[40:]}\nother: 1\n",
    f"VSYNC_SECRET = {SECRET}\nDEBUG=\n",
    f"# The join secret\n{SECRET}\n",
    f"{SECRET}  # production\n",
    f"#VSYNC_SECRET={SECRET[::-1]}\nVSYNC_SECRET={SECRET}",
]
SLIPS = [
    "/var/run/secrets/vsync/join.secret",
    "/var/run/credentials/cluster/production",
    "/Users/Ann/Library/Secrets/Production",
    "~/My Documents/production cluster/join",
    "production-cluster-join-secret.txt",
    "C:\\Users\\ann\\Documents\\cluster\\join",
    "vault://kv/production/cluster#join_secret",
    "# Put the join secret of the cluster here.\n",
    f"#{SECRET}",
    "$(cat /run/secrets/vsync/join.secret)",
    "`cat /run/secrets/vsync/join.secret`",
    "${{ secrets.PRODUCTION_VSYNC_JOIN_SECRET }}",
    "${VSYNC_SECRET:?create the file .env first}",
    "$PRODUCTION_CLUSTER_VSYNC_JOIN_SECRET",
    "%PRODUCTION_CLUSTER_VSYNC_JOIN_SECRET%",
    "{{ vault_production_vsync_join_secret }}",
    "<paste the output of openssl rand -hex 32 here>",
    "VSYNC_SECRET=$(openssl rand -hex 32)\n",
    "VSYNC_SECRET=changeme\nCOMPOSE_PROJECT_NAME=shop\n",
    "VSYNC_SECRET=\nCOMPOSE_PROJECT_NAME_OF_THE_SHOP=production-shop-1\n",
    f"VSYNC_SECRET={SECRET}\nVSYNC_SECRET={SECRET[::-1]}\n",
    f"JOIN_SECRET={SECRET}\n",
    f'{{"vsync_secret": "{SECRET}"}}',
    f"$ANSIBLE_VAULT;1.1;AES256\n{SECRET}\n",
    f"vsync_secret: !vault |\n  $ANSIBLE_VAULT;1.1;AES256\n  {SECRET}\n",
    f"Join secret\n{SECRET}\n",
    f"{SECRET} production",
    f"vsync-key-1 {SECRET}",
]


def fingerprint_in_0_4_0(text):
    secret = "".join(text.split()).strip("\"'").encode()
    return ClusterKey(hashlib.blake2b(secret, person=b"join secret", digest_size=32).digest()).fingerprint


def listing(secret, *revoked):
    return {"secret": secret, "revoked": revoked}


@pytest.mark.parametrize("form", SAVED)
def test_each_way_to_save_it_gives_the_same_key(tmp_path, form):
    (tmp_path / "secret").write_bytes(SAVED[form])
    assert read_secret(tmp_path / "secret", "--secret-file").key.fingerprint == FINGERPRINT


def test_the_variable_gives_the_same_key_and_a_file_takes_precedence(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, f"'{SECRET}'\r")
    assert read_secret(None, "--secret-file").key.fingerprint == FINGERPRINT
    (tmp_path / "secret").write_text(SECRET[::-1])
    assert read_secret(tmp_path / "secret", "--secret-file").key.fingerprint != FINGERPRINT


@pytest.mark.parametrize("text", ["", SECRET[:31], SECRET[:4] * 16, f"\u201c{SECRET}\u201d", f"{SECRET}\0"])
def test_a_weak_or_garbled_secret_is_refused_without_a_quote(tmp_path, text):
    (tmp_path / "secret").write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError) as refusal:
        read_secret(tmp_path / "secret", "--secret-file")
    assert SECRET[:4] not in str(refusal.value)


@pytest.mark.parametrize("path", [None, SECRET, f"{SECRET}\0", "."])
def test_a_missing_secret_is_refused_without_a_quote(monkeypatch, path):
    monkeypatch.delenv(VARIABLE, raising=False)
    with pytest.raises(ConfigError) as refusal:
        read_secret(path, "--secret-file")
    assert SECRET[:4] not in str(refusal.value)


def test_under_sudo_the_error_says_how_to_pass_the_variable(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.setenv("SUDO_USER", "ann")
    with pytest.raises(ConfigError, match=f"--preserve-env={VARIABLE}"):
        read_secret(None, "--secret-file")


@pytest.mark.parametrize("text", ANNOTATED)
def test_comments_and_other_settings_do_not_count_unless_a_cluster_has_them_in_its_secret(text):
    secret, old = parse_secret(text, "it"), fingerprint_in_0_4_0(text)
    assert (secret.key.fingerprint, secret.literal.fingerprint, secret.slip) == (FINGERPRINT, old, "")
    for cluster, wanted in (
        (listing("other"), FINGERPRINT),
        (listing(FINGERPRINT, old), FINGERPRINT),
        (listing(old), old),
        (listing(None, old), old),  # which the cluster refuses
    ):
        assert secret.key_for(cluster).fingerprint == wanted


@pytest.mark.parametrize("text", SLIPS)
def test_a_slip_is_good_only_for_a_cluster_that_has_it_already(text):
    secret, old = parse_secret(text, "it"), fingerprint_in_0_4_0(text)
    assert secret.key == secret.literal
    assert secret.key_for(listing(old)).fingerprint == old
    with pytest.raises(ConfigError) as refusal:
        secret.key_for(listing(FINGERPRINT))
    assert text[-12:] not in str(refusal.value)


def test_the_name_of_an_existing_file_is_a_slip(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "join-secret-of-the-production-cluster").write_text(SECRET)
    assert parse_secret("join-secret-of-the-production-cluster", "it").slip


def test_what_generators_produce_is_just_a_secret():
    draw = random.Random(1)
    texts = ["correct horse battery staple and two more", "a-secret-for-the-tests-0123456789"]
    for _ in range(1000):
        data = draw.randbytes(draw.choice((24, 32, 64)))
        texts += [data.hex(), base64.encodebytes(data).decode(), base64.urlsafe_b64encode(data).decode()]
    assert [text for text in texts if parse_secret(text, "it").literal] == []
    alphabet = string.ascii_letters + string.digits + string.punctuation
    passwords = ["".join(draw.choices(alphabet, k=40)) for _ in range(1000)]
    refused = [text for text in passwords if parse_secret(text, "it").literal]
    assert len([text for text in refused if not text.startswith("#")]) <= 2
