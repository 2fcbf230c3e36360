"""Entry point of the helper that serves container DNS while the daemon is down.

Usage: `python -I -S .../executor/keeper/__main__.py DIRECTORY`. Stdin is the control socket.
"""

import socket
import sys

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/agent/")[0])
    from stackd.agent.executor.keeper.server import main

    main(socket.socket(fileno=0))
