"""The commands that act on the files and the daemon of this host."""
