"""Contents of volumes in repositories of restic. Knows neither tasks nor nodes."""
