"""An extension that the product does not know, and the scenes that run in a process that has added it."""
