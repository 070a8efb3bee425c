"""Demonstrates a failover on a real local primary and standby under write load."""
