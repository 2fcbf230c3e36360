"""The `stackd` command line. It reads files, calls the daemon and prints the results; all decisions and state are in the
daemon.
"""
