"""The major versions of PostgreSQL on which failoverd is tested."""

OLDEST_MAJOR, NEWEST_MAJOR = 13, 19
