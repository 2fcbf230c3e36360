"""Holds the sockets at which containers ask for names, since containers have no monitor that would: one process for all of a
data directory. While there is no daemon it answers there. It imports nothing that costs memory.
"""
