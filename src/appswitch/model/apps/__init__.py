"""Values and decisions for applications and opened ports: the tags of a part, URLs, and the focus.

`app up` starts each entry of an application file as a program, which the tags of `app_tags` make a *part*. When a
browser connects to a port of `--open` (`opening`), `opening_http`, `opening_http2` or `opening_tls` finds the name that
it asks for, and `url_names` says which program has that name. If several copies of an application want one port,
`focus` ranks them. `forwarding` decides between single programs that want one. `page_requests` finds the page that has
made a request, and `page_routing` keeps that request from other copies.
"""
