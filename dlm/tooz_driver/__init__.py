"""The driver for OpenStack's tooz, which finds it through an entry point; see docs/tooz.md."""
