"""Which files of a repository make up which stack."""
