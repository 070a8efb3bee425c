"""Holds the shell code that runs on database hosts."""
