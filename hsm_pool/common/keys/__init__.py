"""Key types, algorithms and JSON Web Keys."""
