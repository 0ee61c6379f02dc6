"""Benches in virtual time: production cores on a network with delay and loss, without the simulator's checkers."""
