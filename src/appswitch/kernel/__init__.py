"""Holds a stub for switches of 0.3.0 and 0.4.0, which look for it in a folder. The generator is `features.kernel`."""
