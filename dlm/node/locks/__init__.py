"""The locks of this node's clients: their handles, the operations on them, and the replies."""
