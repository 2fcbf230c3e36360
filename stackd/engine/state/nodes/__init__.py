"""The facts that nodes report about themselves, and the constraints that select them."""
