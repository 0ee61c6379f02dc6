"""A node's files: the state directory with its records, the databases of the stores, and flight recordings."""
