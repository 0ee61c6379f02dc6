"""An invitation as people copy it: ``vsync1`` and Base32, so that it is one word in every shell and editor.

It has the members' addresses, the *pin* by which the new host recognises them, and a secret by which they recognise
the invitation. The checksum only tells a slip in copying from a wrong cluster.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgpack

from vsync.errors import ConfigError
from vsync.helpers.shapes import unpacked
from vsync.types.node_list import parse_address

MAX_VALID_S = 30 * 86400
NUMBER_BYTES = 4
SECRET_BYTES = 16
MAX_ADDRESSES = 5  #: more would only make the line longer
_BEGINNING = "vsync1"
_SUM_BYTES = 4
_NONE = "this is not an invitation (invitations begin with vsync1); run vsync invite on a member to get one"
_DAMAGED = "the invitation is altered or incomplete; copy all of it again, without other text"


@dataclass(frozen=True, slots=True)
class Invitation:
    """Its ``repr`` does not show the secret."""

    number: bytes
    secret: bytes = field(repr=False)
    pin: bytes  #: SHA-256 of the public key that members show at their join ports
    addresses: tuple[str, ...]  #: of members, as in the node list

    @classmethod
    def to(cls, addresses: Iterable[str], number: bytes, secret: bytes, pin: bytes) -> Invitation:
        """Return one with the first few of these addresses."""
        return cls(number, secret, pin, tuple(addresses)[:MAX_ADDRESSES])

    def text(self) -> str:
        """Return the word. It shows the secret."""
        body = msgpack.packb((self.number, self.secret, self.pin, self.addresses))
        return _BEGINNING + base64.b32encode(body + _checksum(body)).decode().rstrip("=").lower()

    @classmethod
    def parse(cls, text: str) -> Invitation:
        """Read the word, also in quotes, in its whole line, or wrapped over several lines.

        Raises ``ConfigError``, whose text quotes none of it.
        """
        begins = list(re.finditer(rf"(?i)(?<![a-z0-9/]){_BEGINNING}(?=[a-z2-7]{{4}})", text))
        if not begins:
            raise ConfigError(_NONE)
        if len(begins) > 1:
            raise ConfigError("the input contains several invitations; use one for each host")
        letters = re.split(r"[^A-Za-z0-9\s]", text[begins[0].end() :], maxsplit=1)[0]
        found = cls._of("".join(letters.split()).upper())
        if found is None:
            raise ConfigError(_DAMAGED)
        return found

    @classmethod
    def _of(cls, letters: str) -> Invitation | None:
        try:
            data = base64.b32decode(letters + "=" * (-len(letters) % 8))
            body = data[:-_SUM_BYTES]
            if _checksum(body) != data[-_SUM_BYTES:]:
                return None
            found = cls(*unpacked(body, (bytes, bytes, bytes, [str])))
            for address in found.addresses:
                parse_address(address)
        except ValueError:
            return None
        return found if found.addresses and found.text() == _BEGINNING + letters.lower() else None


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_SUM_BYTES]
