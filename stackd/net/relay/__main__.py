"""Entry point of a port-forwarding relay process: `python -I -S .../relay/__main__.py DIRECTORY`, run in DIRECTORY with the
control socket as stdin.
"""

import socket
import sys

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/net/")[0])
    from stackd.net.relay.server import main

    main(socket.socket(fileno=0))
