"""The settings of a switch."""
