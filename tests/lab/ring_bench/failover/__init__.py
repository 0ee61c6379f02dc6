"""How long a cluster stops after a failure."""
