"""The short-lived process that touches a mirror's filesystem for the daemon.

A call on a frozen filesystem hangs, and can't be killed. In a thread, it would keep a dying daemon from exiting, and so keep
away the next one, which alone can resume the writes.
"""
