"""What `stackd import repo` proposes for an existing repository."""
