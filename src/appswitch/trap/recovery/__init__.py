"""What a worker saves, so that its replacement serves the programs as if nothing had happened."""
