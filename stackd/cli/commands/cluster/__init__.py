"""The `stackd cluster` and `stackd node` commands: membership, settings, certificates and disaster recovery."""
