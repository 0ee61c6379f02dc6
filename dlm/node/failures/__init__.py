"""What this node does about failed nodes: it waits for their recovery, and switches them off."""
