"""Encryption keys, X.509 certificates, TLS contexts, join tokens, age and SOPS. Only this package imports `cryptography`."""
