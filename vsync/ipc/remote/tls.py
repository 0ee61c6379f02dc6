"""TLS 1.3 by OpenSSL. Each end accepts only the certificates that it was given, so host names do not matter."""

from __future__ import annotations

import base64
import contextlib
import ctypes
import os
import re
import socket
import ssl
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from vsync.errors import NotConnected
from vsync.helpers.cpython import has_tls_state, without_truststore
from vsync.helpers.files import as_text, read_file
from vsync.helpers.pasted_keys import may_be_secret

_CERTIFICATE = re.compile(rf"(?m)^{ssl.PEM_HEADER}\n[^-]*+{ssl.PEM_FOOTER}$")
_CLOEXEC = 1
_LONGEST_RECORD = 1 << 14  # bytes. If a read took only a part of one, ``epoll`` would not report the rest
RECORDS_PER_READ = 64  #: so that a stream of tiny records cannot occupy a node
_NOT_NOW = ssl.SSLWantReadError, ssl.SSLWantWriteError

_node_certificates: WeakKeyDictionary[ssl.SSLContext, bytes] = WeakKeyDictionary()  # of each client context


class TlsSocket(ssl.SSLSocket):
    """Raises what a plain socket would. What ``send`` has not taken must be offered again, unchanged."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        try:
            return super().recv(buflen)
        except _NOT_NOW:
            raise BlockingIOError from None
        except ConnectionError:
            # ``wrap_socket`` reads from a connection that was reset. Some versions of Python then leave it open.
            if not has_tls_state(self):
                self.close()
            raise

    def send(self, data: Any, flags: int = 0, **of_gevent: Any) -> int:
        try:
            return super().send(data, **of_gevent)
        except _NOT_NOW:
            raise BlockingIOError from None
        except ssl.SSLError as e:
            raise BrokenPipeError(reason(e)) from None


class NodeTlsSocket(TlsSocket):
    """Reads the records that have arrived, so that the requests of one program share a turn and a packet."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        data = record = super().recv(buflen)
        try:
            for _ in range(RECORDS_PER_READ - 1):
                if not record or len(data) + _LONGEST_RECORD > buflen:
                    break
                record = self.read(_LONGEST_RECORD)
                data += record
        except _NOT_NOW:
            pass
        except OSError:  # the requests before the error count. The next poll reports the end
            with contextlib.suppress(OSError):
                socket.socket.shutdown(self, socket.SHUT_RD)  # that of ``ssl`` would switch to plain text
        return data


def without_blank_lines(pem: str) -> str:
    """OpenSSL refuses a block that has one."""
    return "".join(f"{line}\n" for line in pem.split("\n") if line)


def certificates_in(text: str) -> list[bytes]:
    """Return the certificates in a text as DER, in their order. Raises ``ValueError``."""
    return [ssl.PEM_cert_to_DER_cert(block) for block in _CERTIFICATE.findall(text)]


def _file_in_memory() -> int:
    """A Python that was built for an old C library, as that of conda is, lacks ``os.memfd_create``."""
    if (descriptor := int(ctypes.CDLL(None).memfd_create(b"vsync-key", _CLOEXEC))) < 0:
        raise OSError("no file in memory")
    return descriptor


def load_own(context: ssl.SSLContext, path: str | None, pem: str) -> None:
    """OpenSSL takes a secret only from a file, and only in its own layout. So it gets a copy in memory.

    ``path`` is the file from which the text came, if any. Without a password OpenSSL may ask the terminal.
    """
    try:
        with open(_file_in_memory(), "wb") as copy:
            copy.write(pem.encode())
            copy.flush()
            context.load_cert_chain(f"/proc/self/fd/{copy.fileno()}", password="")
    except ssl.SSLError:
        raise
    except (AttributeError, OSError):  # this system has no such files, or no /proc
        if path is not None:
            context.load_cert_chain(path, password="")
            return
        import tempfile  # takes milliseconds

        with tempfile.NamedTemporaryFile() as file:  # only this user can read it
            file.write(pem.encode())
            file.flush()
            context.load_cert_chain(file.name, password="")


def new_context(protocol: int, verify_mode: ssl.VerifyMode) -> ssl.SSLContext:
    """Return a context for TLS 1.3 that has no certificates yet. Its ``verify_mode`` must not be changed later."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = verify_mode
    context = without_truststore(context)
    context.sslsocket_class = TlsSocket
    return context


def _context(protocol: int, path: str | None, own: str, trusted: bytes) -> ssl.SSLContext:
    context = new_context(protocol, ssl.CERT_REQUIRED)
    load_own(context, path, own)
    if trusted:
        context.load_verify_locations(cadata=trusted)
    return context


def node_context(key_list: str, pem: str, clients: Iterable[bytes]) -> ssl.SSLContext:
    """Return the context of a node that admits these certificates. Raises ``OSError``."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, key_list, pem, b"")
    for certificate in filter(None, clients):
        context.load_verify_locations(cadata=certificate)
        time.sleep(0)  # that call holds the GIL, which the ring's thread needs
    context.sslsocket_class = NodeTlsSocket
    context.num_tickets = 0  # every connection proves its key
    return context


def client_context(key: str | KeyText) -> ssl.SSLContext:
    """Read a client key: its secret, its certificate, and that of the nodes. Raises ``NotConnected``."""
    result = _context_or_error(key)
    if isinstance(result, str):
        raise NotConnected(result)
    return result


def verify_node(connection: ssl.SSLSocket, context: ssl.SSLContext) -> None:
    """Raise ``SSLCertVerificationError`` unless the peer has the certificate that ``client_context`` has read.

    The handshake alone does not prove that, because another package may add the system's authorities to every
    context, and replace ``connection.context``.
    """
    if connection.getpeercert(binary_form=True) != _node_certificates[context]:
        raise ssl.SSLCertVerificationError("the certificate is not the one in the client key")


def _context_or_error(key: str | KeyText) -> ssl.SSLContext | str:
    """This function does not raise, so that no traceback has a frame with the secret in its variables."""
    if isinstance(key, KeyText) and key.is_first_line:
        return f"{KEY_VARIABLE} has only the first line of a client key; encode the key file with base64 -w0"
    name, path = (f"in {KEY_VARIABLE}", None) if isinstance(key, KeyText) else (key, key)
    try:
        text = key.decoded() if isinstance(key, KeyText) else as_text(read_file(key, 1))
        certificates = certificates_in(text)
        if len(certificates) == 2:
            context = _context(ssl.PROTOCOL_TLS_CLIENT, path, without_blank_lines(text), certificates[1])
            _node_certificates[context] = certificates[1]
            return context
        cause = _why_no_key(text, len(certificates), is_file=path is not None)
    except (ValueError, ssl.SSLError):
        cause = "it is corrupt; copy it again"
    except OSError as e:
        return f"the client key {name} cannot be read: {e.strerror}"
    return f"{path or f'the text {name}'} is not a client key: {cause}"


def _why_no_key(text: str, certificates: int, is_file: bool) -> str:
    remedy = "an operator can create a client key with vsync clients add"
    if "vsync-key-1 " in text:
        return f"it is the cluster key, which only nodes may have; {remedy}"
    if "[node]" in text:
        return f"it is the key list, which only nodes may have; {remedy}"
    if not is_file and not certificates:
        return "it is neither an unaltered key file nor its base64; save it as UTF-8, and encode it with base64 -w0"
    if "-----BEGIN" not in text:
        return f"it has no -----BEGIN line; {remedy}"
    return f"it has {certificates} complete certificates instead of 2; copy it again, with its line breaks"


def reason(error: Exception) -> str:
    """Return an error of the network or of TLS in a few words."""
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None):
        return error.reason.lower().replace("_", " ")
    return getattr(error, "strerror", None) or str(error)


# -- key text --------------------------------------------------------------------------------------------------
# A client key whose text is in an environment variable, for platforms that cannot pass a secret as a file.

KEY_VARIABLE = "VSYNC_CLIENT_KEY"
_FIRST_LINE = re.compile(r"""["']?vsync client key \S+\s*""")


@dataclass(frozen=True, slots=True)
class KeyText:
    """The value of the variable. Error trackers print the local variables of a traceback, so ``repr`` hides it."""

    value: str = field(repr=False)

    @property
    def is_first_line(self) -> bool:
        """True if the rest of the key was cut off, as by ``docker run --env-file``."""
        return _FIRST_LINE.fullmatch(self.value) is not None

    def decoded(self) -> str:
        """Return the text of the key file, or nothing if the value is neither that text nor its base64."""
        is_plain = "-----BEGIN" in self.value or "vsync-key-1 " in self.value
        try:
            return as_text(os.fsencode(self.value) if is_plain else base64.b64decode(self.value))
        except (ValueError, OSError):
            return ""


def key_from_environment() -> str | KeyText:
    """Return the key's text or its path, which is empty if the variable is not set."""
    key = KeyText(os.environ.get(KEY_VARIABLE, ""))
    is_text = may_be_secret(key.value) or (key.is_first_line and not os.path.exists(key.value))
    return key if is_text else key.value
