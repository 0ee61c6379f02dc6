"""A whole file of the format *replica snapshot 1*. Users have such files, so never change it."""

from vsync.replicas.entries import Entries
from vsync.replicas.importing import Batch, read

#: The dictionary "orders" of the cluster "shop/1f", in which "next" is 42.
SAMPLE = bytes.fromhex(
    "7673796e63207265706c69636120736e617073686f7420310a676f6f6400000000000000d493a66f7264657273a773686f70"
    "2f31669da5312e633a35930c0105a7312e633a392e30c3c201c41000000000000000000000000000000000039192930c0105"
    "03939194920207c4067772697465720191920191c401c29000940100c400909402919398920207a7312e633a372e30930c01"
    "05c406777269746572070191c4057772697465000291c40091009198920207a7312e633a392e30930c0105c4067772697465"
    "72090191c4057772697465009198920207a8312e633a31312e30930c0105c4067772697465720b0191c40577726974650092"
    "a46e657874c4012afe76d5ede27837c6565663c294a68f3f8e9f7f65408674c4d178bed7ea105229"
)


def test_a_file_in_whose_head_every_list_has_an_item_is_read(tmp_path):
    (tmp_path / "orders").write_bytes(SAMPLE)
    file, entries = read(str(tmp_path / "orders"), with_state=True), Entries()
    entries.load(file.state)
    assert (file.name, file.cluster, entries.copy()) == ("orders", "shop/1f", {"next": 42})
    assert (file.position.version, [Batch(*batch).writes for batch in file.position.tail]) == (1, [(b"write",)])
