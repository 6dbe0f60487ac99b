"""The background process that starts, watches and stops the parts of one copy of an application."""
