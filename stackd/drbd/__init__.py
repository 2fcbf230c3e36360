"""The adapter for the kernel's DRBD 8.4, which keeps the copies of mirrors alike (design/mirrors). Start at `device`.

It decides nothing. Except in `events`, its calls block, and raise OSError.
"""
