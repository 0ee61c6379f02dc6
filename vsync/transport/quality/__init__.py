"""How well the paths between nodes work: which lose packets, which drop large ones, and whose fault that is."""
