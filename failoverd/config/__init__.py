"""Parses and validates the YAML configuration."""
