"""``python -m tests.lab.lock_bench.fleet``: what many programs cost, and which locks they lose in a failure."""
