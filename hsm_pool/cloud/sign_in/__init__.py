"""The ways in which a program gets a token: Entra ID and managed identities."""
