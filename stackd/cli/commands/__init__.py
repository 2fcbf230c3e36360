"""CLI commands, grouped by feature. A module is imported only when one of its commands is needed."""
