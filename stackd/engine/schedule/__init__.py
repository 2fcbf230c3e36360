"""The scheduler: assigns tasks to nodes. Its functions work on the records passed in, with no I/O and no clock."""
