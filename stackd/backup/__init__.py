"""Volume backups in restic repositories. This package knows nothing about tasks or nodes."""
