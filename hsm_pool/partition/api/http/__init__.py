"""The HTTP/1.1 server behind the REST API."""
