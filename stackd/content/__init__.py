"""Contents that nodes need and that no log entry could hold: files beside stack files, images. Each is named by its SHA-256."""
