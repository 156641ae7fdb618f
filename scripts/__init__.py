"""The programs that the Makefile calls, and `tables`. They run in the project's root, outside the package."""
