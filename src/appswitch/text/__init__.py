"""Parsers and formatters for text that people write or read."""
