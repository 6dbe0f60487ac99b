"""The web page of `appswitch ui`, which draws a map of services and traffic (docs/guides/observing.md#the-map).

`page/` runs in the browser. `site.py` authenticates its requests, serves it and proxies the switch's API.
`copies.py` adds what the switch does not know: the states of the viewer's applications, as `app ps` lists them.
"""
