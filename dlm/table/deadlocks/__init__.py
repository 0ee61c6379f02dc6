"""Deadlocks among the requests that wait: find them, and break them."""
