"""What the relay and the gateway save, so that their replacements continue the open conversations."""
