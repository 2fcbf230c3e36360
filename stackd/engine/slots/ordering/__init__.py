"""The order in which the services of a stack start, update, restart and stop."""
