"""The bytes of a barrier: its value block, and what a party sends and gets in place of one."""

import struct

GATE = b"/barrier"  #: the end of the name at which the parties wait
MAX_PARTIES = 256
SEAT_SIZE = 16  #: bytes of the random name that a party holds while it is inside a double barrier

STATE = struct.Struct(">4sIQ")  #: the value block: ``MAGIC``, the number of parties, the arriving generation
MAGIC = b"bar1"
LAST_GENERATION = (1 << 64) - 1  #: no barrier opens so often

ARRIVAL = struct.Struct(">I?")  #: the number of parties, and whether this is a confirmation; a seat may follow
PASSAGE = struct.Struct(">QI")  #: the generation and the party's number; the seats of all parties follow

#: Refusals after which a party's node asks again: the request is void; it is the last, and needs a confirmation.
#: The client only gets the refusals of ``dlm.protocol.permits``.
VIEW_CHANGED, UNCONFIRMED = "view_changed", "unconfirmed"
PASSED = "passed"  #: the code of a grant that leaves no lock
