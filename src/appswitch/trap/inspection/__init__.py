"""Finds out what no trapped call tells: which sockets a program still has, and in which epolls."""
