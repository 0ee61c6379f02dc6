"""Sessions over TLS, for programs without a daemon on their host (docs/remote-clients.md).

The node's end: ``door``, ``server``. The program's end: ``dial``, ``tunnel``, ``channel``, ``aio``.
Nothing here is loaded unless it is used.
"""
