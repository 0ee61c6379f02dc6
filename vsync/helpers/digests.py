"""SHA-256 for the few short values that a client hashes. Pure.

``hashlib`` loads OpenSSL, which adds a twentieth to the start-up time of a client. CPython has its own
implementation, with the same results, but under a name that depends on the version and the build.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hashlib import sha256
else:
    try:
        from _sha2 import sha256  # since Python 3.12
    except ImportError:
        try:
            from _sha256 import sha256
        except ImportError:
            from hashlib import sha256

__all__ = ["sha256"]
