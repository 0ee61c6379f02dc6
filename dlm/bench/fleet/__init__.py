"""``python -m dlm.bench.fleet``: what many programs cost a cluster, and which locks they lose when nodes falter."""
