"""Automatic failover for PostgreSQL streaming replication, with fencing before promotion."""

__version__ = "0.5.0"
