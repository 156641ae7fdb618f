"""DROP, and the dependencies that it follows."""
