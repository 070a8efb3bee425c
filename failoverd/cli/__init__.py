"""Implements the command-line client."""
