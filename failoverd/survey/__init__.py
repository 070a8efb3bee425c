"""Collects the facts for the readiness checks."""
