"""Stores the durable state in one SQLite file."""
