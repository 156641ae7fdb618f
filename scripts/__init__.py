"""The programs that the Makefile calls. They run in the project's root, and are no part of the package."""
