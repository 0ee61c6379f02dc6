"""Rows, rounds and charts of all benchmarks."""
