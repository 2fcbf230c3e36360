"""TODO: say in one sentence what this package does."""
