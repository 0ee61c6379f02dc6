"""A whole file of the format *replica snapshot 1*. Users have such files, so never change it."""

from vsync.replication.snapshot.position import Position

#: The dictionary "orders" of the cluster "shop/1f", in which "next" is 42.
SAMPLE = bytes.fromhex(
    "7673796e63207265706c69636120736e617073686f7420310a676f6f6400000000000000d493a66f7264657273a773686f70"
    "2f31669da5312e633a35930c0105a7312e633a392e30c3c201c41000000000000000000000000000000000039192930c0105"
    "03939194920207c4067772697465720191920191c401c29000940100c400909402919398920207a7312e633a372e30930c01"
    "05c406777269746572070191c4057772697465000291c40091009198920207a7312e633a392e30930c0105c4067772697465"
    "72090191c4057772697465009198920207a8312e633a31312e30930c0105c4067772697465720b0191c40577726974650092"
    "a46e657874c4012afe76d5ede27837c6565663c294a68f3f8e9f7f65408674c4d178bed7ea105229"
)


def _batch(position):
    return (2, 7), f"1.c:{position}.0", (12, 1, 5), b"writer", position, 1, (b"write",), 0


#: Its head, in which every list has an item.
POSITION = Position(
    generation="1.c:5", epoch=(12, 1, 5), seen="1.c:9.0", has_gap=True, skipped=False, version=1, mark=bytes(16),
    length=3, lengths=(((12, 1, 5), 3),), writers=((((2, 7), b"writer", 1, ((1, (b"\xc2",)),)),), (), 0),
    verdicts=(1, 0, b"", ()), unsettled=(2, ((_batch(7), 2, (b"",)),), (0,), (_batch(9),)), tail=(_batch(11),),
)  # fmt: skip
