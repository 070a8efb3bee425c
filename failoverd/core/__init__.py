"""Makes all decisions and explains them, without I/O."""
