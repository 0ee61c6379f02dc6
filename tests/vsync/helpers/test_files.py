"""Text is UTF-8. Every reader refuses another encoding, and names the file and the remedy."""

import re
from pathlib import Path

import pytest

from tests.vsync.backup.files import read_backup
from tests.vsync.hand_saved import OTHER_ENCODINGS
from vsync.cluster.keystore.join_secret import read_secret
from vsync.config.toml import read_toml
from vsync.errors import VsyncError
from vsync.helpers.files import decode_text
from vsync.ipc.remote.key_changes import fingerprint_of_file
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.tls import client_context
from vsync.transport.cluster_key import load_key

SAMPLES = Path(__file__).parents[2] / "released/e4889033"
READERS = {
    "configuration": ("cluster.toml", read_toml),
    "cluster key": ("cluster.key", load_key),
    "client key": ("live.key", client_context),
    "existing client key": ("live.key", lambda path: fingerprint_of_file(Path(path), "live")),
    "key list": ("clients.keys", read_key_list),
    "backup": ("managed/cluster.backup", read_backup),
    "join secret": (None, lambda path: read_secret(path, "--secret-file")),
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_and_the_kind_of_line_end_do_not_count(encoding):
    assert decode_text("ü \r\n b\rc\n".encode(encoding)) == "ü \n b\nc\n"


@pytest.mark.parametrize("encoding", OTHER_ENCODINGS)
@pytest.mark.parametrize("reader", READERS)
def test_another_encoding_is_refused(tmp_path, reader, encoding):
    sample, read = READERS[reader]
    text, path = (SAMPLES / sample).read_text() if sample else "0123456789abcdef" * 4, tmp_path / "saved"
    path.touch(0o600)
    path.write_text(text)
    assert read(str(path))
    path.write_bytes(OTHER_ENCODINGS[encoding](text))
    with pytest.raises(VsyncError, match=f"{re.escape(str(path))}.* it is not UTF-8 text; save it as UTF-8"):
        read(str(path))
