"""What an operator does to locks: break one, or drain the node."""
