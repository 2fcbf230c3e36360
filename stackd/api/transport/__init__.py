"""Network transports for RPC: gRPC clients and servers, mTLS, forwarding to the leader, and the join protocol."""
