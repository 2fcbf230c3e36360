"""Commands for users, their sign-ins, the certificate authority and the keys of environments."""
