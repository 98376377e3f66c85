"""The message formats of the payShield host protocol.

``fields.py`` defines the types of fields, and ``commands.py`` lists the fields of each request and response.
"""
