"""The row ``overload``: what a program that asks for too many locks gets, and what it costs others."""
