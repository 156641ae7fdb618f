"""Types of extensions."""
