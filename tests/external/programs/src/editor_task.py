"""A script to debug, which reads the page at its localhost."""

from urllib.request import urlopen

page = urlopen("http://localhost:8000/").read().decode()
print(page)
