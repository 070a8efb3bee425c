"""Discovers servers, installs failoverd on them, and adds and removes nodes."""
