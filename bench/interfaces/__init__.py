"""The interfaces beside the wire protocol. Each has a module of loads, which `main` lists."""
