"""Which clients of this node may use which lockspaces."""
