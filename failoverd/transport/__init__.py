"""Opens connections, enforces deadlines and classifies errors."""
