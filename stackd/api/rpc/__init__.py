"""The transport-independent RPC layer: method definitions, encoding, routing to handlers, metrics and streams."""
