"""Handlers of the Node and Image services, which act on the local node and are served only on its Unix socket."""
