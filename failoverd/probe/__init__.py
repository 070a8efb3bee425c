"""Probes servers and hosts."""
