"""The life of a program's listener, from listen() until its last descriptor is closed."""
