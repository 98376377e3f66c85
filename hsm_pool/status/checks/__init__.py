"""The rules of a diagnosis. Each check is a pure function that yields findings for the observations."""
