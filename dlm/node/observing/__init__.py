"""Reading the table and waiting for its changes, without a lock. docs/design/observing.md has the rules."""
