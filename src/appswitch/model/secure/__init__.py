"""Values and decisions of a secure cluster: tunnel addresses, a tunnel's health and MTU, and reservations."""
