"""The registry of the simulators, and their command. See docs/simulators.md."""
