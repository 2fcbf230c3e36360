"""Commands for volumes and their backups, and the reports of what nodes and backup targets hold."""
