"""Volume management: listing, scheduled and manual backups, restores, and moves between nodes."""
