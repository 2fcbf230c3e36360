"""Output formatting for the CLI: tables, detail views, plans, JSON and SARIF."""
