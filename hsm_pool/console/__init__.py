"""The web console: an ordinary client of the pool that renders its pages on the server.

It builds on the CLI's helpers. No other package imports it.

- ``command``, ``app``: ``mhsm console``, and the web application with its routes.
- ``sessions``, ``guard``: sign-in; the Host and Origin checks and the response headers.
- ``connections``: closes idle browser connections at the limit.
- ``clients``, ``processes``: the console's connections to the pool; the commands that it runs.
- ``monitor``, ``timeline``, ``audit_feed``: the live data behind the overview and the request log.
- ``own_reads``: recognizes the console's own reads, which the request log hides.
- ``faults``: the injected faults that a page names.
- ``objects``, ``addresses``: one view of keys, secrets and certificates; their URLs and identifiers.
- ``cloud``, ``directory``: the client for Resource Manager and Graph; the identities that Graph lists.
- ``principals``, ``permissions``, ``assignments``: the names of principals; what a request needs, and which
  role assignments grant it.
- ``visit``, ``forms``, ``problems``: a page handler's context, its forms, and its error display.
- ``attribute_fields``, ``text``: the fields for tags and dates; escapes for control characters on all pages.
- ``pages``: one module for each section. ``templates`` and ``static`` hold the HTML, CSS and JavaScript.
"""
