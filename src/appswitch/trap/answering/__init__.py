"""Parks the trapped calls that must wait, and delivers the answers."""
