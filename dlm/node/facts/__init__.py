"""The facts of the table at one node: storing them, who may use them, and counting without a lock."""
