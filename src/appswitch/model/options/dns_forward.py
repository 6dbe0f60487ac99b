"""The values of `up --dns-forward`, which says who may look up outside names. An allow list applies under each."""

#: Programs that may reach some outside address look up any name, and the others none.
AUTO = "auto"
#: Every program looks up any name.
ALL = "all"
#: A program looks up only the names that it may connect to, and asks no outside server itself.
ALLOWED = "allowed"
VALUES = (AUTO, ALL, ALLOWED)
