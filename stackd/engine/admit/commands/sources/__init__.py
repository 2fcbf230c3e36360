"""Commands for git sources, the reports of their polls, and promotion between them."""
