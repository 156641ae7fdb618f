"""SQL features that need real processes or real connections."""
