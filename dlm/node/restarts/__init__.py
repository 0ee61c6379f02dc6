"""What a node does so that its clients keep their locks: during its graceful stop, and while they stall."""
