"""Logs below WARNING, and the reports of locks. A program that wants neither never imports this package."""
