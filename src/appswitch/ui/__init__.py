"""The map of `appswitch ui` (docs/map.md): `page/` runs in the browser, `site.py` serves it, `access.py` guards it."""
