"""Variables: env files, their encrypted values, and interpolation."""
