"""What clusters could do if each process had a core of its own, measured on a machine with few cores."""
