"""How many messages are ordered a second, and how late."""
