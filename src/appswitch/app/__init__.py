"""`appswitch app`: application files, and the runner that starts their parts. A client of the switch."""
