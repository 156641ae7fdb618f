"""The workloads of the simulator, each with the check of its results."""
