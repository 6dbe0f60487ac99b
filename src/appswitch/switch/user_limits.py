"""The limits for each user but root and the switch's owner. Commands read them without loading the registry."""

#: The default limit of a user's programs, and the limit of listeners for each of those.
PER_USER, LISTENERS_PER_PROGRAM = 1000, 4
