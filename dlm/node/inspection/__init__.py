"""What this node can say about locks: lists, questions to other nodes, recordings."""
