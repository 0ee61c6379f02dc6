"""Makes and revokes client keys. A key is an Ed25519 key with a self-signed certificate that never expires."""

from __future__ import annotations

import contextlib
import fcntl
import os
import ssl
import tempfile
from collections.abc import Iterator
from datetime import UTC, date, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from vsync.errors import ConfigError
from vsync.helpers.files import as_text, read_file
from vsync.ipc.remote.key_list import MAX_ID, OPERATOR_MARK, ClientKey, KeyList, key_fingerprint, read_key_list
from vsync.ipc.remote.tls import certificates_in
from vsync.types.node_list import NAME

MAX_KEYS = 1000


def add_key(
    path: Path, name: str, uid: int, gid: int, output: Path, like: Path | None = None, operator: bool = False
) -> KeyList:
    """Write a new key to ``output``, and add it to a list. A new list gets the owner of the file ``like``.

    Raises ``ConfigError``.
    """
    if max(uid, gid) > MAX_ID:
        raise ConfigError(f"the user id and group id must be at most {MAX_ID}")
    with _changing(path), contextlib.ExitStack() as undo:
        if output.resolve() == path.resolve():
            raise ConfigError(f"{output} is the key list; choose another file for the key")
        keys = read_key_list(str(path))[0] if path.exists() else KeyList(new_pem(), ())
        check_new_key(keys, name)
        certificate = write_key(output, name, certificate_of(keys.node), operator)
        undo.callback(output.unlink)
        key = ClientKey(name, uid, gid, date.today().isoformat(), certificate)
        keys = keys._replace(clients=(*keys.clients, key))
        _write(path, keys, like)
        undo.pop_all()
    return keys


def check_name(name: str) -> None:
    """Raise ``ConfigError`` if no key can have this name."""
    if not NAME.fullmatch(name):
        raise ConfigError(f"{name!r} is not a valid name: up to 63 letters, digits and . _ - are allowed")


def check_new_key(keys: KeyList, name: str) -> None:
    """Raise ``ConfigError`` if the list cannot take a key of this name."""
    check_name(name)
    if any(key.name == name for key in keys.clients):
        raise ConfigError(f"the client key {name} already exists; revoke it, or choose another name")
    if len(keys.clients) >= MAX_KEYS:
        raise ConfigError(f"there are {MAX_KEYS} client keys already; revoke some")


def write_key(output: Path, name: str, node_certificate: str, operator: bool = False) -> bytes:
    """Write a new key into a new file, and return its certificate. Raises ``OSError``."""
    pem, descriptor = new_pem(operator), os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "w") as file:
            file.write(f"vsync client key {name}\n{pem}{node_certificate}")
    except BaseException:
        output.unlink()
        raise
    return ssl.PEM_cert_to_DER_cert(certificate_of(pem))


def fingerprint_of_file(path: Path, name: str) -> str:
    """Return the fingerprint of the key that ``write_key`` has written, or nothing if it did not finish.

    Raises ``OSError``, and ``ConfigError`` if the file contains anything else.
    """
    raw = read_file(path, 1)
    try:
        text = as_text(raw)
    except OSError as e:
        raise ConfigError(f"{path} exists, and {e.strerror}, or choose a different file") from None
    if text and not text.startswith(f"vsync client key {name}\n"):
        raise ConfigError(f"{path} exists, and is not a client key named {name}; choose a different file")
    try:
        certificate, _node_certificate = certificates_in(text)
        return key_fingerprint(certificate)
    except ValueError:
        return ""


def revoke_key(path: Path, name: str) -> KeyList:
    """Remove a key from a list. Raises ``ConfigError``."""
    with _changing(path):
        keys, _ = read_key_list(str(path))
        if all(key.name != name for key in keys.clients):
            raise ConfigError(f"there is no client key {name!r}; vsync clients ls lists them")
        keys = keys._replace(clients=tuple(key for key in keys.clients if key.name != name))
        _write(path, keys, None)
    return keys


@contextlib.contextmanager
def _changing(path: Path) -> Iterator[None]:
    """One change at a time: else an addition could bring a revoked key back."""
    try:
        folder = os.open(path.resolve().parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(folder, fcntl.LOCK_EX)
            yield
            os.fsync(folder)
        finally:
            os.close(folder)
    except OSError as e:
        raise ConfigError(f"{e.filename or path} cannot be written: {e.strerror}") from None


def _write(path: Path, keys: KeyList, like: Path | None) -> None:
    path = path.resolve()
    descriptor, draft = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with open(descriptor, "w") as file:
            if (model := path if path.exists() else like) is not None:
                state = model.stat()
                os.fchmod(descriptor, state.st_mode & 0o640)
                if os.geteuid() == 0:
                    os.fchown(descriptor, state.st_uid, state.st_gid)
            file.write(keys.text())
            file.flush()
            os.fsync(descriptor)
        os.replace(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)


def new_pem(operator: bool = False) -> str:
    """Return a secret and its certificate. OpenSSL finds a certificate by its subject, so each has its own."""
    kind = OPERATOR_MARK if operator else "vsync"
    return self_signed(Ed25519PrivateKey.generate(), f"{kind} {x509.random_serial_number():x}")


def self_signed(secret: Ed25519PrivateKey, name: str, uri: str = "") -> str:
    """Return a secret and a certificate for it, as PEM. ``uri`` is an alternative name."""
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(secret.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    )
    if uri:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]), False)
    certificate = builder.sign(secret, None)
    private = secret.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (private + certificate.public_bytes(Encoding.PEM)).decode()


def certificate_of(pem: str) -> str:
    """Return the public half of what ``new_pem`` has made."""
    return x509.load_pem_x509_certificate(pem.encode()).public_bytes(Encoding.PEM).decode()
