"""HTTP routes: their certificates, their traffic and their errors."""
