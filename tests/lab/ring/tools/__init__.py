"""The commands: run seeds, and shrink a failure."""
