"""The node-local Linux bridge, similar to docker0, which gives tasks run without Docker outbound access and published ports."""
