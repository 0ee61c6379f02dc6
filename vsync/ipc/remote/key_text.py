"""A client key whose text is in an environment variable, for platforms that cannot pass a secret as a file."""

from __future__ import annotations

import base64
import os
import re
from dataclasses import dataclass, field

from vsync.helpers.files import as_text
from vsync.helpers.pasted_keys import may_be_secret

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
