"""Runs one supervisor per cluster, and the leader election."""
