"""Answers the DNS queries of programs."""
