"""Policy: the checks that decide whether a command is valid, and whether its caller may give it."""
