"""`stackd node upgrade`: the command, and the rules by which it plans and waits."""
