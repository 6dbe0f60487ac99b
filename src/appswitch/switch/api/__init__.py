"""The read-only HTTP API and the Prometheus metrics (docs/reference/api.md).

The API process (`server`, built on the HTTP server in `web`) has no state. It answers each request by querying the
switch's control socket with the caller's permissions. `routes` lists the endpoints, `documents` describes the
responses, and `openapi` generates the OpenAPI description from both. `metrics` converts query results to metrics.
"""
