"""Host identities of a secure cluster: keys, certificates, signed statements and join tokens. No I/O, no clock."""
