"""Security domain ceremonies: procedures in which key holders create, recover or change a security domain.

Each ceremony runs in a short-lived child process of a partition.
"""
