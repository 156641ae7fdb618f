"""Going live: one command line for all nodes, certificates, the console, and the files of `deploy/`."""
