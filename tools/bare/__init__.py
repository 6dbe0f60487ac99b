"""`make test-bare`: runs commands in a copy of the checkout on a bare Debian system, as a newcomer would."""
