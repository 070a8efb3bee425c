"""Produces metrics, logs and reports."""
