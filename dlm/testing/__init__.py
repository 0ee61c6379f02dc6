"""Clusters and a storage double for the tests of your programs."""
