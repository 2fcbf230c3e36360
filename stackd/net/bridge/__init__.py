"""The node-local bridge network, which gives process tasks outbound access and published ports."""
