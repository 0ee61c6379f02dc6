"""The data that all layers share: members and views, timers, settings, the node list, quotas and the status. Pure."""
