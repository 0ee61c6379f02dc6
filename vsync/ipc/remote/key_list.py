"""The key list: the file with the client keys that a node admits, and the secret by which clients know a node.

It has only the public half of each client key. The node's part stands last, so half a copy is not a valid list.
"""

from __future__ import annotations

import hashlib
import os
import ssl
import stat
from typing import Any, NamedTuple

from vsync.config.table import Section
from vsync.config.toml import MAX_MIB, parse_toml
from vsync.errors import ConfigError
from vsync.helpers.files import as_text, read_file
from vsync.ipc.remote.tls import node_context, reason, without_blank_lines

MAX_ID = (1 << 31) - 1  #: of a user or a group
#: Begins the name in the certificate of an operator's key. Every release stores and passes on a certificate
#: unchanged, and a node admits only the exact bytes that it has stored, so a client cannot add the mark.
OPERATOR_MARK = "vsync operator key"
#: Never reword this, not even its comment. The fingerprint covers all of ``KeyList.text``, and nodes compare their
#: fingerprints: during a rolling upgrade, any change makes ``vsync check`` report that equal lists differ.
_HEAD = "# Written by vsync clients. Keep it secret, and the same on all nodes.\nversion = 1\n"


def key_fingerprint(certificate: bytes) -> str:
    """Return what identifies a client key in listings. ``certificate`` is DER."""
    return hashlib.sha256(certificate).hexdigest()[:12]


class ClientKey(NamedTuple):
    """One admitted key, and the user whose rights and shares it has."""

    name: str
    uid: int
    gid: int
    made: str  #: the date
    certificate: bytes  #: DER

    @property
    def operator(self) -> bool:
        """True if the key may change the cluster. No release has made a key for root without ``--operator``."""
        return self.uid == 0 or OPERATOR_MARK.encode() in self.certificate

    def row(self) -> dict[str, Any]:
        """Return what listings show."""
        return {
            "name": self.name,
            "uid": self.uid,
            "gid": self.gid,
            "made": self.made,
            "operator": self.operator,
            "key_fingerprint": key_fingerprint(self.certificate),
        }


class KeyList(NamedTuple):
    """The contents of the file."""

    node: str  #: secret and certificate, as PEM
    clients: tuple[ClientKey, ...]

    @property
    def fingerprint(self) -> str:
        """Equal for equal lists."""
        return hashlib.sha256(self.text().encode()).hexdigest()[:12]

    def text(self) -> str:
        """Return the file. It is TOML, in which OpenSSL finds the node's PEM."""
        clients = (
            f'\n[[clients]]\nname = "{key.name}"\nuid = {key.uid}\ngid = {key.gid}\nmade = "{key.made}"\n'
            f'certificate = "{key.certificate.hex()}"\n'
            for key in self.clients
        )
        return f'{_HEAD}{"".join(clients)}\n[node]\npem = """\n{self.node}"""\n'


def read_key_list(path: str) -> tuple[KeyList, ssl.SSLContext]:
    """Return the list, and the context that admits its keys. Raises ``ConfigError``."""
    try:
        state = os.stat(path)
        if not stat.S_ISREG(state.st_mode):
            raise ConfigError(f"the key list {path} is not a file; correct [remote] keys")
        if state.st_mode & 0o027:
            right = 640 if state.st_gid and not state.st_uid else 600  # the node may read it by its group
            raise ConfigError(f"the key list {path} is accessible to other users; run chmod {right} on it")
        root = Section(path, "", _tables(path))
        root.integer("version", 1, 1)
        pem = without_blank_lines(root.table("node", required=True).text("pem"))
        keys = KeyList(pem, tuple(map(_client, root.tables("clients"))))
        return keys, node_context(path, pem, (key.certificate for key in keys.clients))
    except ConfigError:
        raise
    except PermissionError as e:
        remedy = "set its owner to the node's user, or to root:GROUP with permissions 0640"
        raise ConfigError(f"the key list {path} cannot be read: {e.strerror}; {remedy}") from None
    except (OSError, ValueError) as e:
        remedy = "make it with vsync clients add, or copy it from another node"
        raise ConfigError(f"the key list {path} cannot be used: {reason(e)}; {remedy}") from None


def _tables(path: str) -> dict[str, Any]:
    raw = read_file(path, MAX_MIB)
    try:
        return parse_toml(as_text(raw))
    except OSError as e:
        raise ConfigError(f"the key list {path} cannot be read: {e.strerror}") from None
    except ValueError as e:
        raise ConfigError(f"the key list {path} {e}; copy it again from another node") from None


def _client(row: Section) -> ClientKey:
    uid, gid = row.integer("uid", 0, MAX_ID), row.integer("gid", 0, MAX_ID)
    return ClientKey(row.name("name"), uid, gid, row.name("made"), bytes.fromhex(row.text("certificate")))
