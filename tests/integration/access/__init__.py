"""Authentication, roles and the access report."""
