"""``ring_bench replication``: writes and reads of a replicated dictionary, and what a large one costs."""
