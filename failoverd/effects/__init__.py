"""Performs the actions that the core requests, with one module for each kind."""
