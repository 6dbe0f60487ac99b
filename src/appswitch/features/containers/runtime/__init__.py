"""The switch's side of our OCI runtime, which adds to what runc does. Start with `operations`."""
