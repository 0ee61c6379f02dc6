"""Parts of the transport ``udp``: its sockets, and frames that need several datagrams."""
