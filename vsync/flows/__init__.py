"""What all clients share: flows, the drivers that run them, and the dialer that opens their sessions."""
