"""What the tools of ``vsync`` show of locks."""
