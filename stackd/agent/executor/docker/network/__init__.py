"""Container networking: overlay attachments, Docker bridge networks, shared published ports and DNS."""
