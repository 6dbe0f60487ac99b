"""The client library of the control socket."""
