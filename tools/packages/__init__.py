"""`make packages`: builds an sdist, a wheel from it, and a deb and an rpm from that. Static files are in packaging/."""
