"""The data that all layers share: members, views, timers, settings, the node list, quotas and status. Pure."""
