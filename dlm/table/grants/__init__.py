"""The locks of one name: who is granted, who waits, and who is told that it blocks another."""
