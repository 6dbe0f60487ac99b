"""`make packages`: an sdist; from that a wheel; from that a deb and an rpm. Their fixed files are in packaging/."""
