"""The nodes and the key of the tests with corosync."""

import vsync

NODES = (1, 257, 2**32 - 1)  #: the first two are equal in one byte
KEY = vsync.ClusterKey(bytes(32))
