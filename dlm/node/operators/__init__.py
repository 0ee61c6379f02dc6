"""What an operator does to locks: break one, purge orphans, or drain the node."""
