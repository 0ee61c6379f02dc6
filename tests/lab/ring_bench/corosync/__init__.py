"""The same load and failures with corosync, to compare."""
