"""``ring_bench replication``: confirmed writes of a replicated dictionary, and the transfer of its state."""
