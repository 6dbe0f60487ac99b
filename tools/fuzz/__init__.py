"""`make check WHAT=fuzz`: fuzzes every parser of input that comes from other hosts or untrusted senders."""
