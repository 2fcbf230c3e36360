"""Commands for the encryption of cluster networks, and for the containers attached to them."""
