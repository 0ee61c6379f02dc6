"""What a client and its node must agree on: lock modes, arguments, limits, and the formats that both read. Pure."""
